//! What tests share: hostile names, and a cluster that answers what a test says.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::server::{Grpc, NamedService, UnaryService};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use tresor_proto::encoded::Raw;
use tresor_proto::tls::http2;
use tresor_proto::tls::inside::doorway;
use tresor_proto::v1::{self, ErrorInfo};
use tresor_vocabulary::failure::Kind;

use crate::api::{Api, Upstream};
use crate::ask::{Fields, RequestContext};
use crate::frame::{CurrentUser, Frame};
use crate::json::PREFIX;
use crate::reply::{PageError, Reply};

/// The names of all tags, closing ones with their slash.
pub(crate) fn tags(html: &str) -> Vec<String> {
    let name = |piece: &str| {
        let end = piece.find(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '/' | '!'));
        piece[..end.unwrap_or(piece.len())].to_owned()
    };
    html.split('<').skip(1).map(name).collect()
}

/// A page stays the same but for its text, whatever a thing is called.
pub(crate) fn assert_harmless(draw: impl Fn(&str) -> String) {
    let harmless = tags(&draw("web"));
    for name in [
        "</title><script>alert(1)</script>",
        "\"><img src=x onerror=alert(1)>",
        "' onload='x",
        "--><svg onload=alert(1)>",
        "]]><style>*{}</style>",
        "&lt;b&gt;",
        "gpj.\u{202e}exe",
    ] {
        let html = draw(name);
        assert_eq!(tags(&html), harmless, "{name}");
        assert!(!html.contains(name), "{name} is there as it is");
    }
}

/// The page that a handler answers, for tests that have no runtime of their own.
pub(crate) fn drawn(handler: impl Future<Output = Result<Reply, PageError>>) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.expect("there is room for one").block_on(handler) {
        Ok(Reply::Page(html) | Reply::Secret(html)) => html,
        Ok(_) => panic!("it is no page"),
        Err(trouble) => panic!("{trouble:?}"),
    }
}

/// Around a page that an administrator sees on 21 December 2026 at 03:12 in Berlin.
pub(crate) fn frame() -> Frame {
    let now = "2026-12-21T02:12:41Z".parse().expect("it is a time");
    let mut frame = Frame::empty(now, "Europe/Berlin");
    frame.cluster = String::from("prod");
    frame.who = CurrentUser::of(&v1::WhoAmIResponse {
        name: String::from("ops"),
        role: String::from("admin"),
        ..v1::WhoAmIResponse::default()
    });
    frame
}

/// An audit trail with one entry: a restore that began at 03:10 in Berlin, just before the time of [`frame`].
pub(crate) fn trail() -> v1::ListAuditResponse {
    let entry = v1::AuditEntry {
        seq: 96_412,
        time: String::from("2026-12-21T02:10:00Z"),
        actor: String::from("token 1 (ops)"),
        action: String::from("start restore"),
        outcome: String::from("done"),
        ..v1::AuditEntry::default()
    };
    v1::ListAuditResponse {
        entries: vec![entry],
        ..v1::ListAuditResponse::default()
    }
}

/// Answers by method. What has none gets an empty answer.
#[derive(Clone, Default)]
struct Played {
    answers: Arc<Mutex<BTreeMap<String, Result<Bytes, Status>>>>,
    asked: Arc<Mutex<Vec<(String, Bytes)>>>,
}

impl NamedService for Played {
    const NAME: &'static str = "tresor.v1.Admin";
}

impl Service<http::Request<Body>> for Played {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let method = request.uri().path().trim_start_matches(PREFIX).to_owned();
        let call = Call(self.clone(), method);
        Box::pin(async move { Ok(Grpc::new(Raw).unary(call, request).await) })
    }
}

struct Call(Played, String);

impl UnaryService<Bytes> for Call {
    type Response = Bytes;
    type Future = Ready<Result<Response<Bytes>, Status>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let Self(played, method) = self;
        let asked = (method.clone(), request.into_inner());
        let exact = format!("{method} {:?}", asked.1.as_ref());
        played.asked.lock().expect("no test panics with it").push(asked);
        let answers = played.answers.lock().expect("no test panics with it");
        let answer = answers.get(&exact).or(answers.get(method));
        let answer = answer.cloned().unwrap_or_else(|| Ok(Bytes::new()));
        ready(answer.map(Response::new))
    }
}

struct Line {
    channel: Channel,
    /// How often nobody answered.
    lost: AtomicUsize,
}

impl Upstream for Line {
    fn channel(&self) -> Channel {
        self.channel.clone()
    }

    fn lost(&self, _: &str) {
        self.lost.fetch_add(1, Ordering::Relaxed);
    }
}

/// A cluster that answers what a test says.
pub(crate) struct Cluster {
    played: Played,
    line: Arc<Line>,
}

impl Cluster {
    /// In a runtime, which serves it.
    pub(crate) fn new() -> Self {
        let (door, incoming) = doorway();
        let played = Played::default();
        let server = http2::server().add_service(played.clone());
        tokio::spawn(server.serve_with_incoming(incoming));
        let line = Arc::new(Line {
            channel: door.user(0),
            lost: AtomicUsize::new(0),
        });
        Self { played, line }
    }

    fn set(self, method: &str, answer: Result<Bytes, Status>) -> Self {
        let mut answers = self.played.answers.lock().expect("no test panics with it");
        answers.insert(method.to_owned(), answer);
        drop(answers);
        self
    }

    /// `method`: such as `ListItems`.
    pub(crate) fn answers(self, method: &str, answer: &impl Message) -> Self {
        self.set(method, Ok(answer.encode_to_vec().into()))
    }

    /// The answer to exactly this request.
    pub(crate) fn answers_to(self, method: &str, request: &impl Message, answer: &impl Message) -> Self {
        self.answers(&format!("{method} {:?}", request.encode_to_vec()), answer)
    }

    pub(crate) fn refuses(self, method: &str, kind: Kind, message: &str) -> Self {
        let info = ErrorInfo {
            kind: kind.word().to_owned(),
            ..ErrorInfo::default()
        };
        self.set(method, Err(info.into_status(message)))
    }

    /// With any status, also one that no coordinator sends.
    pub(crate) fn fails(self, method: &str, status: Status) -> Self {
        self.set(method, Err(status))
    }

    /// Whoever asks is not signed in, or not any more.
    pub(crate) fn knows_nobody(self) -> Self {
        self.fails("WhoAmI", Status::unauthenticated("this token is not known"))
    }

    pub(crate) fn upstream(&self) -> Arc<dyn Upstream> {
        Arc::clone(&self.line) as Arc<dyn Upstream>
    }

    /// How often the console looked for somebody else who answers.
    pub(crate) fn lost(&self) -> usize {
        self.line.lost.load(Ordering::Relaxed)
    }

    /// A request with these fields, as in an address: `q=web&from=50`.
    pub(crate) fn ask(&self, fields: &str) -> RequestContext {
        RequestContext {
            api: Api::new(self.upstream(), None),
            frame: frame(),
            fields: Fields::parse(fields.as_bytes()),
            now: "2026-12-21T02:12:41Z".parse().expect("it is a time"),
        }
    }

    /// All requests to a method, in their order.
    pub(crate) fn asked<M: Message + Default>(&self, method: &str) -> Vec<M> {
        let asked = self.played.asked.lock().expect("no test panics with it");
        let asked = asked.iter().filter(|(known, _)| known == method);
        asked
            .map(|(_, request)| M::decode(request.clone()).expect("the console wrote it"))
            .collect()
    }
}

fn unescaped(text: &str) -> String {
    let entities = [
        ("&#10;", "\n"),
        ("&quot;", "\""),
        ("&#39;", "'"),
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&amp;", "&"),
    ];
    entities
        .iter()
        .fold(text.to_owned(), |text, (entity, plain)| text.replace(entity, plain))
}

fn attribute(tag: &str, name: &str) -> Option<String> {
    let (_, rest) = tag.split_once(&format!(" {name}=\""))?;
    Some(unescaped(rest.split('"').next()?))
}

/// The query that a browser without scripts sends for the untouched fields of a page.
pub(crate) fn query_of(html: &str) -> String {
    let mut fields: Vec<(String, String)> = Vec::new();
    // The name of the open select, and whether it has a value yet.
    let mut select = (String::new(), false);
    for (tag, text) in html.split('<').filter_map(|piece| piece.split_once('>')) {
        let name = attribute(tag, "name").unwrap_or_default();
        let is_choice = matches!(attribute(tag, "type").as_deref(), Some("checkbox" | "radio"));
        match tag.split(' ').next() {
            Some("input") if !is_choice || tag.contains(" checked") => {
                fields.push((name, attribute(tag, "value").unwrap_or_default()));
            }
            Some("textarea") => fields.push((name, unescaped(text))),
            Some("select") => select = (name, false),
            Some("option") if !select.1 || tag.ends_with(" selected") => {
                if std::mem::replace(&mut select.1, true) {
                    fields.pop();
                }
                fields.push((
                    select.0.clone(),
                    attribute(tag, "value").unwrap_or_else(|| unescaped(text)),
                ));
            }
            _ => {}
        }
    }
    url::form_urlencoded::Serializer::new(String::new())
        .extend_pairs(fields)
        .finish()
}

pub(crate) fn submitted(html: &str) -> Fields {
    Fields::parse(query_of(html).as_bytes())
}

/// A form's idempotency key, as the start of a query.
pub(crate) const KEY: &str = "key=00000000000000000000000000000007";

/// The text of a page.
pub(crate) fn html(reply: Result<Reply, PageError>) -> String {
    match reply {
        Ok(Reply::Page(html) | Reply::Secret(html)) => html,
        Ok(Reply::Go(to)) => panic!("it goes on to {to}"),
        Ok(Reply::File { name, .. }) => panic!("it is the file {name}"),
        Err(error) => panic!("{error:?}"),
    }
}

/// Where a handler sends the browser.
pub(crate) fn redirect(reply: Result<Reply, PageError>) -> String {
    match reply {
        Ok(Reply::Go(to)) => to,
        other => panic!("it is no redirect: {}", html(other)),
    }
}

pub(crate) fn done_job() -> v1::Job {
    v1::Job {
        id: 7,
        state: String::from("done"),
        ..Default::default()
    }
}
