//! What users and identity providers send to the API and the console.

use std::fmt::{Debug, Display};
use std::str::FromStr;
use std::sync::LazyLock;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use jiff::tz::TimeZone;
use protox::prost_reflect::{DescriptorPool, Kind, MessageDescriptor};
use serde_json::{Value, json};
use tresor_coordinator::lead::presence::Presence;
use tresor_coordinator::lead::rules::fits;
use tresor_coordinator::schedule::{Retention, Schedule, Windows};
use tresor_coordinator::security::{Role, oidc};
use tresor_coordinator::state::State;
use tresor_coordinator::state::access::Provider;
use tresor_coordinator::state::channels::ChannelSpec;
use tresor_coordinator::view::config::{self, Channels, Planner};
use tresor_coordinator::view::{RequestError, fields, policy, resolve};
use tresor_proto::drill::Check;
use tresor_proto::files_ticket::Ticket;
use tresor_proto::input_limits::protobuf::{Limited, decode};
use tresor_proto::token::pkce_challenge;
use tresor_proto::trace::Traceparent;
use tresor_proto::{attempt_log, v1};
use tresor_vocabulary::address::Address;
use tresor_vocabulary::ids::MachineId;
use tresor_vocabulary::key_manager::ManagedKey;

use super::Parser;
use super::control::{START, TWO_SITES};
use crate::random::Random;

pub(super) const PARSERS: &[Parser] = &[
    Parser {
        name: "config_file",
        run: config_file,
        sample: |random| random.pick(CONFIGS).as_bytes().to_vec(),
    },
    Parser {
        name: "api_request",
        run: api_request,
        sample: request_sample,
    },
    Parser {
        name: "api_text",
        run: api_text,
        sample: |random| random.pick(TEXTS).as_bytes().to_vec(),
    },
    Parser {
        name: "console_input",
        run: tresor_console::parse_foreign,
        sample: |random| random.pick(CONSOLE_INPUTS).as_bytes().to_vec(),
    },
    Parser {
        name: "id_token",
        run: id_token,
        sample: id_token_sample,
    },
];

const CONFIGS: &[&str] = &[
    "[[policy]]\nname = 'gold'\nschedule = 'daily 02:00'\nretention = 'last 3'\n[policy.drills]\nevery = '7d'\n",
    "[[item]]\nname = 'web'\npolicy = 'gold'\nlabels.team = 'a'\ndrills = { checks = ['agent'] }\n[[item.disks]]\nname = 'vda'\npath = '/a'\n",
    "item = [{ name = 'db', disks = [{ name = 'vda', path = '/b' }] }] # inline\nlimit = [{ host = 'w1', upload = 5000000 }]\n",
    "[[vault]]\nname = 'shop'\nstore = 's3://shop/a'\nquota = 1000\nreplicas = [{ store = 'file:///b', role = 'direct' }]\nwrite_quorum = 2\n",
    "[[rule]]\nname = 'all'\npattern = 'vm-*'\npolicy = 'gold'\n[[channel]]\nname = 'ops'\nkind = 'webhook'\nurl_file = 'url'\n",
    "[[plan]]\ntext = '''\nname = 'shop'\nvault = 'main'\nsites = ['a', 'b']\n[[step]]\nstart = ['vm-*']\n'''\n",
];

const TEXTS: &[&str] = &[
    "daily 02:00,14:00",
    "weekly mon-fri 03:30",
    "monthly 1,15 04:00",
    "hourly :15",
    "every 1h30m",
    "cron */5 2-4 1 jan mon#2",
    "mon-fri 20:00-06:00; sat,sun 00:00-24:00",
    "last 3, daily 7, yearly 2",
    "5d12h",
    "2027-11-22T03:00[Europe/Berlin]",
    "web@2027-11-22 03:00",
    "Europe/Berlin",
    "s3://bucket/prefix",
    "smtps://ann@mail.example:465",
    "port:192.0.2.5:5432",
    "[2001:db8::1]:7700",
    "vault:transit/main",
    "w*b-?\nweb-1",
    "51515151-5151-5151-5151-515151515151",
    "00-11111111111111111111111111111111-2222222222222222-01",
    "0100112233445566770161",
];

const CONSOLE_INPUTS: &[&str] = &[
    r#"ProtectItem {"spec": {"name": "web", "labels": {"a": "b"}, "disks": [{"name": "vda", "path": "/a"}]}, "also": true}"#,
    r#"UpdatePolicy {"idempotency_key": "51515151-5151-5151-5151-515151515151", "version": "7", "update_mask": ["retention"]}"#,
    r#"SetLimit {"rule": {"upload": 1e6, "windows": ["mon 08:00-18:00"]}}"#,
    "lines=web%3Dkvm-7:/vm/a.img%0Aweb%3Dkvm-7:/vm/b.img&to=/items&host=localhost:1&origin=http://localhost:1",
    "since=2026-11-01&until=2026-11-22T03:00:00Z",
    "days=30&until=2026-11-22",
    "theme=dark; zone=Europe%2FBerlin",
];

/// Channels need the cluster key. `api_text` reaches their parsers.
struct NoChannels;

impl Channels for NoChannels {
    fn open(&self, _: &State, _: &str) -> Option<(v1::ChannelRow, [String; 2])> {
        None
    }

    fn read(&self, _: &State, _: &v1::AddChannelRequest) -> Result<ChannelSpec, RequestError> {
        Err(RequestError::invalid("kind", "is unknown"))
    }

    fn compares_secrets(&self) -> bool {
        false
    }
}

fn config_file(bytes: &[u8]) {
    let request = v1::PreviewConfigRequest {
        toml: String::from_utf8_lossy(bytes).into_owned(),
        prune: bytes.len().is_multiple_of(2),
        ..Default::default()
    };
    _ = config::secret_files(&request.toml);
    _ = Planner::new(&TWO_SITES, &Presence::default(), "UTC").plan(&request, &NoChannels);
}

/// The name of a message, and its decoder.
type Request = (&'static str, fn(&[u8]));

macro_rules! requests {
    ($($request:ident)*) => { &[$((stringify!($request), request::<v1::$request>)),*] };
}

/// The requests of users, and those of workers with nested lists.
macro_rules! all_requests {
    ($($name:ident($request:ident) -> $answer:ident, key $key:tt, only $only:tt, slow $slow:literal, path $path:literal;)*) => {
        const REQUESTS: &[Request] = requests!(
            $($request)* FindFilesRequest JoinRequest RegisterRequest BeatRequest CompleteRequest
            AdoptPointsRequest ReportMachinesRequest ReportLookRequest ReportDrillRequest
        );
    };
}

tresor_proto::admin_calls!(all_requests);

fn request<M: Limited>(bytes: &[u8]) {
    if let Ok(message) = decode::<M>(Bytes::copy_from_slice(bytes)) {
        assert!(M::decode(message.encode_to_vec().as_slice()).is_ok());
    }
}

/// The first byte chooses the message.
fn api_request(bytes: &[u8]) {
    if let Some((choice, wire)) = bytes.split_first() {
        REQUESTS[usize::from(*choice) % REQUESTS.len()].1(wire);
        _ = attempt_log::decode(wire);
        _ = Ticket::open(&[7; 32], wire, 0);
    }
}

fn request_sample(random: &mut Random) -> Vec<u8> {
    static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| DescriptorPool::decode(v1::DESCRIPTORS).unwrap());
    let choice = u8::try_from(random.below(REQUESTS.len() as u64)).unwrap();
    let name = format!("tresor.v1.{}", REQUESTS[usize::from(choice)].0);
    let wire = if random.one_in(20) {
        attempt_log::encode(&Default::default()).unwrap()
    } else {
        filled(&POOL.get_message_by_name(&name).unwrap())
    };
    [vec![choice], wire].concat()
}

/// A message that has each of its texts, counts and inner messages once.
fn filled(message: &MessageDescriptor) -> Vec<u8> {
    use prost::encoding::{bytes, uint64};
    let mut wire = Vec::new();
    for field in message.fields() {
        match field.kind() {
            Kind::Message(inner) => bytes::encode(field.number(), &filled(&inner), &mut wire),
            Kind::String | Kind::Bytes => bytes::encode(field.number(), &b"web".to_vec(), &mut wire),
            Kind::Uint32 | Kind::Uint64 | Kind::Bool => uint64::encode(field.number(), &1, &mut wire),
            _ => {}
        }
    }
    wire
}

/// The state stores the printed form, so that must parse to the same value.
fn round_trip<T: FromStr + Display + PartialEq + Debug>(text: &str) {
    if let Ok(value) = text.parse::<T>() {
        assert_eq!(value.to_string().parse().ok(), Some(value));
    }
}

fn api_text(bytes: &[u8]) {
    let text = &*String::from_utf8_lossy(bytes);
    round_trip::<Schedule>(text);
    round_trip::<Windows>(text);
    round_trip::<Retention>(text);
    round_trip::<Check>(text);
    round_trip::<MachineId>(text);
    let scheduled = v1::PolicySpec {
        schedule: text.to_owned(),
        ..Default::default()
    };
    _ = policy::read(Some(&scheduled), "UTC");
    _ = fields::span("span", text);
    _ = fields::future("time", text, START);
    _ = fields::zone("zone", text, "UTC");
    _ = fields::store_url("url", text);
    _ = resolve::point(&TWO_SITES, text, &TimeZone::UTC);
    _ = text.parse::<Address>();
    _ = text.parse::<ManagedKey>();
    _ = text.parse::<Role>();
    _ = text.parse::<Traceparent>();
    _ = text.split_once('\n').map(|(pattern, name)| fits(pattern, name));
    tresor_coordinator::rpc::parse_foreign(text);
}

static SIGNER: LazyLock<EcdsaKeyPair> =
    LazyLock::new(|| EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap());

/// Three lines: the header, the claims, and another key of the provider. They are signed, so that the claims are parsed.
fn id_token(bytes: &[u8]) {
    let mut lines = bytes.splitn(3, |byte| *byte == b'\n');
    let [header, claims, key] = [(); 3].map(|()| lines.next().unwrap_or_default());
    let message = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    let signature = SIGNER.sign(&SystemRandom::new(), message.as_bytes()).unwrap();
    let (x, y) = SIGNER.public_key().as_ref()[1..].split_at(32);
    let other: Value = serde_json::from_slice(key).unwrap_or_default();
    let keys = json!({"keys": [other, {"x": BASE64.encode(x), "y": BASE64.encode(y)}]});
    let provider = Provider {
        issuer: String::from("https://id.example"),
        client_id: String::from("tresor"),
        groups_claim: String::from("groups"),
        scopes: Vec::new(),
        ca_certificates: String::new(),
        secret: Vec::new(),
    };
    let verify = |token: &str| oidc::verify(token, &keys, &provider, "verifier", 1000);
    assert!(verify(&String::from_utf8_lossy(bytes)).is_err());
    if let Ok(person) = verify(&format!("{message}.{}", BASE64.encode(signature))) {
        assert!(!person.subject.is_empty());
    }
}

fn id_token_sample(random: &mut Random) -> Vec<u8> {
    let header = json!({"alg": random.pick(&["ES256", "ES256", "RS256"])});
    let nonce = oidc::nonce(&pkce_challenge("verifier"));
    let claims = json!({"iss": "https://id.example", "aud": ["tresor"], "sub": "7", "exp": 2000, "nbf": 1, "nonce": nonce, "groups": ["shop"]});
    let key = json!({"n": "AQAB", "e": "AQAB", "x": "AQ", "y": "AQ"});
    format!("{header}\n{claims}\n{key}").into_bytes()
}
