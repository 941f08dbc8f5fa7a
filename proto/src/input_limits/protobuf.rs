//! Estimates the memory of a protobuf request before decoding it.
//!
//! The build generates the shape of each message, and gives every service `LimitedCodec`. So a new call needs no code here.

use std::marker::PhantomData;

use prost::Message;
use prost::bytes::{Buf as _, Bytes};
use prost::encoding::{WireType, decode_key, decode_varint};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;
use tresor_vocabulary::failure::Kind;

use crate::v1;

/// No request nests half as deep.
const DEPTH_MAX: usize = 16;
/// The least cost of a field, so that the memory limit also bounds the time. It is the size of the largest number, too.
const FIELD_BYTES: usize = 8;
/// The first entry of a `BTreeMap` allocates a node for eleven pairs.
const MAP_NODE_BYTES: usize = 11 * size_of::<(String, String)>();

/// For users and programs. The longest list names a thousand vaults, and the longest text is a bundle of CA certificates.
const USERS: Limits = Limits {
    structure_bytes_max: 1 << 20,
    text_bytes_max: 256 << 10,
};
/// For nodes, which report up to 10,000 VMs at once. Their long error texts are cut, and must not be refused.
const NODES: Limits = Limits {
    structure_bytes_max: 40 << 20,
    text_bytes_max: usize::MAX,
};

/// What one request may hold.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The memory of lists, maps and messages, without the contents of their texts.
    structure_bytes_max: usize,
    text_bytes_max: usize,
}

/// A message that a call sends or returns.
pub trait Limited: Message + Default {
    /// The index of a request's shape, and its limits. A response has none.
    const REQUEST: Option<(usize, Limits)>;
}

struct Shape {
    /// The memory of one such message.
    bytes: usize,
    /// Number, name and contents. Single numbers are left out.
    fields: &'static [(u32, &'static str, Contents)],
}

#[derive(Clone, Copy)]
enum Contents {
    Text,
    /// Bytes, or a file whose parser has its own limits.
    Opaque,
    PackedNumbers,
    /// An index into `SHAPES`.
    Message(usize),
}

include!(concat!(env!("OUT_DIR"), "/shapes.rs"));

#[derive(Debug, thiserror::Error)]
enum RequestLimitError {
    #[error("the request is not a protobuf message")]
    Malformed,
    #[error("a request may nest at most {DEPTH_MAX} levels deep")]
    Depth,
    #[error("the request has too many values; decoded, they would take more than {} MiB", .0 >> 20)]
    Values(usize),
    #[error("{field}: must have at most {bytes_max} bytes")]
    Text { field: &'static str, bytes_max: usize },
}

impl From<prost::DecodeError> for RequestLimitError {
    fn from(_: prost::DecodeError) -> Self {
        Self::Malformed
    }
}

impl From<RequestLimitError> for Status {
    fn from(error: RequestLimitError) -> Self {
        let field = match error {
            RequestLimitError::Text { field, .. } => field,
            _ => "",
        };
        let info = v1::ErrorInfo {
            kind: Kind::Invalid.word().to_owned(),
            field: field.to_owned(),
            ..Default::default()
        };
        info.into_status(error.to_string())
    }
}

/// Removes a field from `wire`. Returns its number and its payload, which is empty for a varint.
fn take_field<'w>(wire: &mut &'w [u8]) -> Result<(u32, &'w [u8]), RequestLimitError> {
    let (number, wire_type) = decode_key(wire)?;
    let length = match wire_type {
        WireType::Varint => decode_varint(wire).map(|_| 0)?,
        WireType::ThirtyTwoBit => 4,
        WireType::SixtyFourBit => 8,
        WireType::LengthDelimited => usize::try_from(decode_varint(wire)?).unwrap_or(usize::MAX),
        // proto3 has no groups.
        WireType::StartGroup | WireType::EndGroup => return Err(RequestLimitError::Malformed),
    };
    let payload = wire.split_off(..length).ok_or(RequestLimitError::Malformed)?;
    Ok((number, payload))
}

impl Limits {
    /// Adds the memory of a message's fields to `spent`.
    fn walk(self, shape: &Shape, mut wire: &[u8], depth: usize, spent: &mut usize) -> Result<(), RequestLimitError> {
        if depth > DEPTH_MAX {
            return Err(RequestLimitError::Depth);
        }
        while !wire.is_empty() {
            let (number, payload) = take_field(&mut wire)?;
            let bytes = match shape.fields.iter().find(|(known, ..)| *known == number) {
                None => 0,
                Some((_, field, Contents::Text)) if payload.len() > self.text_bytes_max => {
                    let bytes_max = self.text_bytes_max;
                    return Err(RequestLimitError::Text { field, bytes_max });
                }
                Some((.., Contents::Text)) => size_of::<String>(),
                Some((.., Contents::Opaque)) => size_of::<Bytes>(),
                Some((.., Contents::PackedNumbers)) => payload.len() * FIELD_BYTES,
                Some((.., Contents::Message(inner))) => {
                    self.walk(&SHAPES[*inner], payload, depth + 1, spent)?;
                    SHAPES[*inner].bytes
                }
            };
            *spent += bytes.max(FIELD_BYTES);
            if *spent > self.structure_bytes_max {
                return Err(RequestLimitError::Values(self.structure_bytes_max));
            }
        }
        Ok(())
    }
}

/// Decodes a message. A request must keep its limits.
pub fn decode<M: Limited>(wire: Bytes) -> Result<M, Status> {
    if let Some((shape, limits)) = M::REQUEST {
        limits.walk(&SHAPES[shape], &wire, 1, &mut 0)?;
    }
    // gRPC prescribes this code for a message that does not parse.
    M::decode(wire).map_err(|error| Status::internal(error.to_string()))
}

/// The codec of all generated clients and servers.
pub(crate) struct LimitedCodec<Sent, Received>(PhantomData<(Sent, Received)>);

impl<Sent, Received> Default for LimitedCodec<Sent, Received> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<Sent: Message + 'static, Received: Limited + 'static> Codec for LimitedCodec<Sent, Received> {
    type Encode = Sent;
    type Decode = Received;
    type Encoder = ProstEncoder<Sent>;
    type Decoder = LimitedDecoder<Received>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::default()
    }

    fn decoder(&mut self) -> Self::Decoder {
        LimitedDecoder(PhantomData)
    }
}

pub(crate) struct LimitedDecoder<M>(PhantomData<M>);

impl<M: Limited> Decoder for LimitedDecoder<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        // This splits the buffer, and copies nothing.
        decode(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal<M: Limited>(message: &M) -> Option<String> {
        let status = decode::<M>(message.encode_to_vec().into()).err()?;
        assert_eq!(status.code(), tonic::Code::InvalidArgument);
        Some(status.message().to_owned())
    }

    #[test]
    fn a_small_request_of_many_empty_values_is_refused() {
        let with_disks = |count| v1::ProtectItemRequest {
            spec: Some(v1::ItemSpec {
                disks: vec![Default::default(); count],
                ..Default::default()
            }),
            ..Default::default()
        };
        assert_eq!(refusal(&with_disks(128)), None);
        assert!(refusal(&with_disks(20_000)).is_some_and(|why| why.contains("too many values")));
    }

    #[test]
    fn only_a_file_may_be_a_long_text() {
        let text = "x".repeat(USERS.text_bytes_max + 1);
        let named = v1::GetPolicyRequest { name: text.clone() };
        assert_eq!(refusal(&named).as_deref(), Some("name: must have at most 262144 bytes"));
        let file = v1::PreviewConfigRequest {
            toml: text,
            ..Default::default()
        };
        assert_eq!(refusal(&file), None);
    }

    #[test]
    fn a_worker_reports_all_its_vms_but_not_ten_times_as_many() {
        let report = |count, labels: u8| {
            let machine = v1::SeenMachine {
                metadata: (0..labels).map(|key| (key.to_string(), String::from("x"))).collect(),
                ..Default::default()
            };
            v1::ReportMachinesRequest {
                machines: vec![machine; count],
                ..Default::default()
            }
        };
        assert_eq!(refusal(&report(10_000, 16)), None);
        assert!(refusal(&report(100_000, 0)).is_some());
    }
}
