//! Makes every call of every service, with foreign names in all fields that take one.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use prost::Message as _;
use protox::prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor, Value};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Request, Status};
use tresor_testkit::wait::limit;

/// The values for fields of these names. A field's type chooses among them.
#[derive(Clone, Default)]
pub(super) struct Names {
    pub(super) bytes: BTreeMap<&'static str, Bytes>,
    pub(super) texts: BTreeMap<&'static str, String>,
    pub(super) numbers: BTreeMap<&'static str, u64>,
}

pub(super) fn methods() -> Vec<MethodDescriptor> {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto/proto");
    let files = std::fs::read_dir(folder.join("tresor/v1"))
        .unwrap()
        .map(|file| file.unwrap().path());
    let mut compiler = protox::Compiler::new([&folder]).unwrap();
    let pool = compiler.open_files(files).unwrap().descriptor_pool();
    pool.services()
        .flat_map(|service| Vec::from_iter(service.methods()))
        .collect()
}

impl Names {
    fn value(&self, field: &FieldDescriptor, choice: usize, depth: usize) -> Option<Value> {
        let name = field.name();
        Some(match field.kind() {
            Kind::Bytes => Value::Bytes(self.bytes.get(name)?.clone()),
            Kind::String => Value::String(self.texts.get(name)?.clone()),
            Kind::Uint64 => Value::U64(*self.numbers.get(name)?),
            Kind::Bool => Value::Bool(true),
            Kind::Message(inner) if depth < 4 && !field.is_map() => {
                Value::Message(self.message(&inner, choice, depth + 1))
            }
            _ => return None,
        })
    }

    /// `choice` selects the variant of each oneof.
    fn message(&self, descriptor: &MessageDescriptor, choice: usize, depth: usize) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for field in descriptor.fields() {
            let variants = field.containing_oneof().map(|oneof| Vec::from_iter(oneof.fields()));
            let is_chosen = variants.is_none_or(|variants| variants[choice % variants.len()] == field);
            if let Some(value) = self.value(&field, choice, depth).filter(|_| is_chosen) {
                message.set_field(
                    &field,
                    if field.is_list() {
                        Value::List(vec![value])
                    } else {
                        value
                    },
                );
            }
        }
        message
    }

    /// One request for each variant of the method's largest oneof.
    pub(super) fn requests(&self, method: &MethodDescriptor) -> Vec<Bytes> {
        let input = method.input();
        let choices = input.oneofs().map(|oneof| oneof.fields().len()).max().unwrap_or(1);
        (0..choices)
            .map(|choice| self.message(&input, choice, 0).encode_to_vec().into())
            .collect()
    }
}

/// Passes encoded messages on.
#[derive(Clone, Copy)]
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

/// The first message of the response; `None` if the call is refused.
pub(super) async fn call(channel: &Channel, method: &MethodDescriptor, request: Bytes) -> Option<Bytes> {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let mut client = tonic::client::Grpc::new(channel.clone());
    let calling = async {
        client.ready().await.unwrap();
        let request = Request::new(futures::stream::iter([request]));
        let mut response = client
            .streaming(request, path.parse().unwrap(), Raw)
            .await
            .ok()?
            .into_inner();
        response.message().await.ok()?
    };
    let answered = tokio::time::timeout(limit(Duration::from_secs(60)), calling).await;
    answered.unwrap_or_else(|_| panic!("{path} does not answer"))
}
