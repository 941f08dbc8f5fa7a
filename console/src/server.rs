//! The HTTP server: origin check, authentication and routing.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use futures::try_join;
use jiff::Timestamp;
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tresor_proto::token::ApiToken;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::random_bytes;

use crate::api::{Api, Upstream};
use crate::ask::{Fields, RequestContext};
use crate::frame::{CurrentUser, Frame, not_safe};
use crate::guard::{RequestOrigin, check};
use crate::json;
use crate::labels::url;
use crate::pages::{error_page, sign_in};
use crate::reply::{PageError, Reply};
use crate::routes;
use crate::session::{AuthResult, Door, cookie};
use crate::single_sign_on;
use crate::tls::{Browsers, Certificate, Peer};

/// Largest form: enough for some thousand pasted names.
const FORM_MAX: usize = 1 << 20;
/// Most fields of a form. A page lets users tick some thousand rows.
const FIELDS_MAX: usize = 32_768;
/// Grace period for requests at shutdown. A download or a job watch could otherwise last for hours.
const LAST: Duration = Duration::from_secs(5);
/// The Content Security Policy: only this server's resources, and nothing inline. So injected markup cannot run.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'";
const HTML: &str = "text/html; charset=utf-8";

/// Static assets: path, media type and contents.
const ASSETS: [(&str, &str, &str); 6] = [
    ("/report.css", "text/css", include_str!("report/style.css")),
    (
        "/style.css",
        "text/css; charset=utf-8",
        include_str!("../assets/style.css"),
    ),
    (
        "/console.js",
        "text/javascript; charset=utf-8",
        include_str!("../assets/console.js"),
    ),
    ("/icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
    // For API clients.
    ("/tresor/v1/admin.proto", "text/plain; charset=utf-8", v1::ADMIN),
    ("/tresor/v1/agent.proto", "text/plain; charset=utf-8", v1::AGENT),
];

/// The configuration of a console server.
pub struct Console {
    /// The connection to the cluster or the standalone node.
    pub upstream: Arc<dyn Upstream>,
    /// How users authenticate.
    pub door: Door,
    /// The default time zone, as an IANA name.
    pub zone: String,
}

type Shared = Arc<Console>;

/// Serves a console until `stop` is cancelled, plus a grace period. Fails if the certificate is unusable, or the listener fails.
pub async fn serve(
    listener: TcpListener,
    certificate: Option<Certificate>,
    console: Console,
    stop: CancellationToken,
) -> io::Result<()> {
    let browsers = Browsers::new(listener, certificate)?;
    let pages = Router::new().fallback(answer).with_state(Arc::new(console));
    let ended = stop.clone();
    let late = async {
        ended.cancelled().await;
        sleep(LAST).await;
    };
    let serving = axum::serve(browsers, pages.into_make_service_with_connect_info::<Peer>());
    let serving = serving.with_graceful_shutdown(stop.cancelled_owned());
    tokio::select! {
        served = serving.into_future() => served,
        () = late => Ok(()),
    }
}

fn text<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h str> {
    headers.get(name)?.to_str().ok()
}

/// An API client's bearer token. Browsers never send one by themselves, unlike a proxy's password.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    text(headers, &header::AUTHORIZATION)?.strip_prefix("Bearer ")
}

async fn answer(State(console): State<Shared>, ConnectInfo(from): ConnectInfo<Peer>, request: Request) -> Response {
    let mut response = Box::pin(console.answer(from, request)).await;
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    // Pages are per user and change often. The back button may still show them from its cache.
    headers
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("private, no-cache"));
    if !console.door.is_local() {
        headers.insert(
            header::STRICT_TRANSPORT_SECURITY,
            HeaderValue::from_static("max-age=31536000"),
        );
    }
    response
}

fn page(status: StatusCode, page: String) -> Response {
    (status, [(header::CONTENT_TYPE, HTML)], page).into_response()
}

fn secret(status: StatusCode, page: String) -> Response {
    (
        status,
        [(header::CONTENT_TYPE, HTML), (header::CACHE_CONTROL, "no-store")],
        page,
    )
        .into_response()
}

/// Responds with the error page. `is_change`: the request submitted a form.
fn sorry(frame: Frame, trouble: PageError, is_change: bool) -> Response {
    let (status, text) = error_page::show(frame, trouble, is_change);
    page(status, text)
}

/// The path and query of the `Referer`.
fn page_before(headers: &HeaderMap) -> String {
    let page = text(headers, &header::REFERER).and_then(|page| page.parse::<Uri>().ok());
    let page = page.as_ref().and_then(Uri::path_and_query);
    page.map_or("/", |page| page.as_str()).to_owned()
}

/// Redirects with 303 See Other.
fn go(to: &str, cookie: Option<String>) -> Response {
    let mut response = StatusCode::SEE_OTHER.into_response();
    let headers = response.headers_mut();
    let to = HeaderValue::from_str(to).unwrap_or(HeaderValue::from_static("/"));
    headers.insert(header::LOCATION, to);
    if let Some(cookie) = cookie.and_then(|cookie| HeaderValue::from_str(&cookie).ok()) {
        headers.insert(header::SET_COOKIE, cookie);
    }
    response
}

impl Console {
    async fn answer(&self, from: Peer, request: Request) -> Response {
        let (parts, body) = request.into_parts();
        let (headers, path) = (&parts.headers, parts.uri.path());
        if let Some((_, kind, contents)) = ASSETS.iter().find(|(known, ..)| *known == path) {
            let headers = [(header::CONTENT_TYPE, *kind), (header::CACHE_CONTROL, "no-cache")];
            return (headers, *contents).into_response();
        }
        match path {
            "/healthz" => return "ok\n".into_response(),
            "/openapi.json" => {
                return ([(header::CONTENT_TYPE, "application/json")], json::OPENAPI.as_str()).into_response();
            }
            _ => {}
        }
        let zone = cookie(headers, "zone").filter(|zone| !zone.is_empty());
        let zone = zone.map_or_else(|| self.zone.clone(), |zone| zone.replace("%2F", "/"));
        let mut frame = Frame::empty(Timestamp::now(), &zone);
        frame.theme = match cookie(headers, "theme") {
            Some("light") => "light",
            Some("dark") => "dark",
            _ => "",
        };
        let is_change = !matches!(parts.method, Method::GET | Method::HEAD);
        let seen = RequestOrigin {
            is_change,
            host: text(headers, &header::HOST).unwrap_or_default(),
            origin: text(headers, &header::ORIGIN),
            site: text(headers, &HeaderName::from_static("sec-fetch-site")),
            has_token: bearer(headers).is_some(),
        };
        if let Err(foreign) = check(seen, self.door.is_local()) {
            return sorry(frame, PageError::Denied(foreign.to_string()), is_change);
        }
        let Ok(body) = to_bytes(body, FORM_MAX).await else {
            if path.starts_with(json::PREFIX) {
                return json::too_large(&human::size(FORM_MAX as u64));
            }
            let why = format!("a form may have {} at most", human::size(FORM_MAX as u64));
            let large = PageError::refused(Kind::Invalid, why, "go back, and send it in parts");
            return sorry(frame, large, is_change);
        };
        let place = self.place_of(from, headers);
        if let Some(method) = path.strip_prefix(json::PREFIX) {
            let token = self.programs_token(headers);
            let id = token.as_ref().and_then(|token| Some(token.as_ref()?.id));
            if !self.door.may_ask(place, id) {
                return json::throttled();
            }
            let response = json::call(&self.upstream, token, method, &parts.method, &body).await;
            match response.status() {
                StatusCode::SERVICE_UNAVAILABLE => {}
                status => self.door.heard(place, id, status != StatusCode::UNAUTHORIZED),
            }
            return response;
        }
        if body.split(|byte| *byte == b'&').nth(FIELDS_MAX).is_some() {
            let why = format!("a form may have {FIELDS_MAX} fields at most");
            let large = PageError::refused(Kind::Invalid, why, "go back, and send it in parts");
            return sorry(frame, large, is_change);
        }
        let query = Fields::parse(parts.uri.query().unwrap_or_default().as_bytes());
        if let Some(cookie) = self.door.enter(query.get("key")) {
            return go(sign_in::inside(path), Some(cookie));
        }
        // A preview is a POST, so that its fields enter no URL. Only a GET handler sees it, so it changes nothing.
        let is_preview = is_change && query.has("preview");
        let fields = if is_change { Fields::parse(&body) } else { query };
        let is_change = is_change && !is_preview;
        let wanted = parts.uri.path_and_query().map_or("/", |wanted| wanted.as_str());
        match (path, is_change) {
            // Opening a link does not use it up, because mail scanners and chat programs open links, too.
            ("/sign-in", false) if fields.has("link") && !self.door.is_local() => {
                return secret(StatusCode::OK, sign_in::show_link(frame, fields.get("link")));
            }
            ("/sign-in", true) if fields.has("link") && !self.door.is_local() => {
                return self.sign_in_with_link(place, frame, fields.get("link")).await;
            }
            ("/sign-in", false) => {
                let why = if fields.is("undone", "1") { sign_in::UNDONE } else { "" };
                return self.sign_in_page(StatusCode::OK, frame, fields.get("to"), why).await;
            }
            ("/sign-in/start" | "/sign-in/done", false) if !self.door.is_local() => {
                return Box::pin(self.single_sign_on(path, place, frame, headers, &fields)).await;
            }
            ("/sign-in", true) => return self.sign_in(place, frame, fields.get("token"), fields.get("to")).await,
            ("/view", false) => return view(headers, &fields),
            _ => {}
        }
        let AuthResult::In(token) = self.door.who(headers) else {
            return self.turn_away(frame, headers, wanted, is_change);
        };
        let id = token.as_ref().map(|token| token.id);
        if !self.door.may_ask(place, id) {
            return sorry(frame, PageError::Guessing, is_change);
        }
        let api = Api::new(Arc::clone(&self.upstream), token);
        if path == "/sign-out" && is_change {
            let request = v1::EndSessionRequest {
                idempotency_key: random_bytes::<16>().to_vec().into(),
            };
            // Clear the cookie even if the cluster fails to end the session.
            if let Err(trouble) = api.end_session(request).await {
                tracing::info!(
                    ?trouble,
                    "a session ends here alone, and in the cluster when its time is over"
                );
            }
            return go("/sign-in", Some(self.door.end()));
        }
        frame.has_session = !self.door.is_local();
        let looked = self.look_around(&api, &mut frame).await;
        if matches!(looked, Ok(()) | Err(PageError::SignIn)) {
            self.door.heard(place, id, looked.is_ok());
        }
        let replied = match looked {
            Ok(()) => self.run(api, frame.clone(), is_change, path, fields).await,
            Err(trouble) => Err(trouble),
        };
        match replied {
            Ok(Reply::Page(text)) => page(StatusCode::OK, text),
            Ok(Reply::Secret(text)) => secret(StatusCode::OK, text),
            Ok(Reply::Go(to)) => go(&to, None),
            Ok(Reply::File { name, kind, body }) => file(&name, kind, body),
            // The link's key is valid, but the cluster no longer accepts the console's login.
            Err(PageError::SignIn) if self.door.is_local() => {
                let hint = "run `tresor login`, and start the console again";
                let ended = PageError::refused(Kind::Denied, "the cluster no longer accepts your login", hint);
                sorry(frame, ended, is_change)
            }
            Err(PageError::SignIn) => self.turn_away(frame, headers, wanted, is_change),
            Err(trouble) => sorry(frame, trouble, is_change),
        }
    }

    async fn run(
        &self,
        api: Api,
        frame: Frame,
        is_change: bool,
        path: &str,
        fields: Fields,
    ) -> Result<Reply, PageError> {
        let ask = RequestContext {
            api,
            frame,
            fields,
            now: Timestamp::now(),
        };
        routes::run(ask, is_change, path).await
    }

    /// Fills the frame with the user, the cluster's name and the alert counts.
    async fn look_around(&self, api: &Api, frame: &mut Frame) -> Result<(), PageError> {
        let status = v1::GetStatusRequest { brief: true };
        let (who, status) = try_join!(api.who_am_i(v1::WhoAmIRequest {}), api.get_status(status))?;
        // Another process may have taken over the node during these calls.
        frame.home = self.upstream.home();
        frame.who = CurrentUser::of(&who);
        frame.cluster = match frame.home {
            Some(_) => String::from("home"),
            None => who.cluster_name,
        };
        if !who.zone.is_empty() {
            frame.cluster_zone = who.zone;
        }
        frame.not_safe = status.counts.as_ref().map_or(0, not_safe);
        frame.silent = status.silent;
        Ok(())
    }

    /// Authenticates an API call by its bearer token, or else by the session cookie.
    fn programs_token(&self, headers: &HeaderMap) -> Option<Option<ApiToken>> {
        let came = match bearer(headers) {
            Some(shown) => self.door.program(shown.trim()),
            None => self.door.who(headers),
        };
        match came {
            AuthResult::In(token) => Some(token),
            AuthResult::Nobody => None,
        }
    }

    /// Redirects to the sign-in page, which then returns to `wanted`.
    fn turn_away(&self, frame: Frame, headers: &HeaderMap, wanted: &str, is_change: bool) -> Response {
        if self.door.is_local() {
            return sorry(frame, PageError::SignIn, is_change);
        }
        let to = match is_change {
            // A form cannot be replayed after sign-in. So report that nothing changed, and return to the form's page.
            true => url("/sign-in", &[("to", &page_before(headers)), ("undone", "1")]),
            false => url("/sign-in", &[("to", wanted)]),
        };
        go(&to, Some(self.door.end()))
    }

    /// The client's IP address.
    fn place_of(&self, Peer(from): Peer, headers: &HeaderMap) -> IpAddr {
        // Trust only the last entry, which the proxy appends to the header or adds as a new line. The client controls all earlier ones.
        let told = headers.get_all("x-forwarded-for").iter().next_back();
        let told = told.and_then(|told| told.to_str().ok()?.rsplit(',').next()?.trim().parse::<IpAddr>().ok());
        let told = told.filter(|_| self.door.is_behind_proxy());
        told.unwrap_or_else(|| from.ip())
    }

    async fn sign_in_page(&self, status: StatusCode, frame: Frame, to: &str, why: &str) -> Response {
        // The page must appear while the cluster is away, too.
        let api = Api::new(Arc::clone(&self.upstream), None);
        let begun = tokio::time::timeout(Duration::from_secs(2), api.begin_sign_in(Default::default())).await;
        let has_provider = matches!(begun, Ok(Ok(begun)) if !begun.issuer.is_empty());
        page(status, sign_in::show(frame, to, why, has_provider))
    }

    async fn single_sign_on(
        &self,
        path: &str,
        from: IpAddr,
        frame: Frame,
        headers: &HeaderMap,
        fields: &Fields,
    ) -> Response {
        let (api, host) = (
            Api::new(Arc::clone(&self.upstream), None),
            text(headers, &header::HOST).unwrap_or_default(),
        );
        let trouble = match path {
            "/sign-in/start" => match single_sign_on::begin(&api, host, fields.get("to")).await {
                Ok((provider, cookie)) => return go(&provider, Some(cookie)),
                Err(trouble) => trouble,
            },
            _ => match single_sign_on::finish(&api, host, headers, fields).await {
                Ok((token, to)) => return self.sign_in(from, frame, &token, &to).await,
                Err(trouble) => trouble,
            },
        };
        let why = match trouble {
            PageError::Denied(why) | PageError::Away(why) | PageError::Refused { message: why, .. } => why,
            _ => String::from("the cluster refused it"),
        };
        self.sign_in_page(
            StatusCode::UNAUTHORIZED,
            frame,
            "/",
            &format!("The sign-in failed: {why}."),
        )
        .await
    }

    async fn sign_in_with_link(&self, from: IpAddr, frame: Frame, link: &str) -> Response {
        let request = v1::RedeemSignInLinkRequest {
            idempotency_key: random_bytes::<16>().to_vec().into(),
            secret: link.trim().to_owned(),
            from: from.to_string(),
        };
        let why = match Api::new(Arc::clone(&self.upstream), None)
            .redeem_sign_in_link(request)
            .await
        {
            Ok(session) => return go("/", Some(self.door.begin(&session.token))),
            Err(PageError::Away(why)) => format!("The cluster is unreachable: {why}"),
            Err(_) => String::from("This link was used before, has expired, or is incomplete."),
        };
        self.sign_in_page(StatusCode::UNAUTHORIZED, frame, "/", &why).await
    }

    async fn sign_in(&self, from: IpAddr, frame: Frame, token: &str, to: &str) -> Response {
        let to = sign_in::inside(to);
        let again = async |why: &str| {
            self.sign_in_page(StatusCode::UNAUTHORIZED, frame.clone(), to, why)
                .await
        };
        if self.door.is_local() {
            return go("/", None);
        }
        let Ok(token) = token.trim().parse::<ApiToken>() else {
            return again("This is not a token. Paste the whole token, which begins with tresor_api_.").await;
        };
        let id = Some(token.id);
        let api = Api::new(Arc::clone(&self.upstream), Some(token));
        let request = v1::StartSessionRequest {
            idempotency_key: random_bytes::<16>().to_vec().into(),
            from: from.to_string(),
        };
        if !self.door.may_ask(from, id) {
            return again("Your address sent too many wrong tokens. Try again in a minute.").await;
        }
        match api.start_session(request).await {
            Ok(session) => go(to, Some(self.door.begin(&session.token))),
            Err(PageError::SignIn | PageError::Denied(_)) => {
                self.door.heard(from, id, false);
                again("The cluster does not accept this token.").await
            }
            Err(PageError::Away(why)) => again(&format!("The cluster is unreachable: {why}")).await,
            Err(PageError::Refused { message, .. }) => again(&format!("The cluster refused this: {message}")).await,
            Err(_) => again("The cluster refused this.").await,
        }
    }
}

/// Stores the user's time zone in a cookie, and redirects back.
fn view(headers: &HeaderMap, fields: &Fields) -> Response {
    let to = page_before(headers);
    let zone = fields.get("zone");
    let is_plain = zone
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"/_+-".contains(&byte));
    // If the zone is empty, the page's script detects the browser's zone.
    let cookie = is_plain.then(|| format!("zone={zone}; Path=/; SameSite=Lax; Max-Age=31536000"));
    go(sign_in::inside(&to), cookie)
}

fn file(name: &str, kind: &'static str, body: Body) -> Response {
    // RFC 8187 encoding, so that no file name can inject a header.
    let encode = |byte: u8| match byte {
        byte if byte.is_ascii_alphanumeric() || b".-_".contains(&byte) => char::from(byte).to_string(),
        byte => format!("%{byte:02X}"),
    };
    let name: String = name.bytes().map(encode).collect();
    let headers = [
        (header::CONTENT_TYPE, kind.to_owned()),
        // A file may be a recovery kit, or a guest's data.
        (header::CACHE_CONTROL, String::from("no-store")),
        (
            header::CONTENT_DISPOSITION,
            format!("attachment; filename*=UTF-8''{name}"),
        ),
    ];
    (headers, body).into_response()
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;
    use tokio::time::timeout;
    use tonic::Status;
    use tresor_proto::v1::Denied;

    use super::*;
    use crate::routes::ROUTES;
    use crate::testing::Cluster;

    fn console(cluster: &Cluster, door: Door) -> Shared {
        Arc::new(Console {
            upstream: cluster.upstream(),
            door,
            zone: String::from("UTC"),
        })
    }

    /// A request of a browser, with this cookie.
    fn asks(method: Method, address: &str, cookie: &str) -> http::request::Builder {
        let request = Request::builder().method(method).uri(address);
        let request = request
            .header("host", "127.0.0.1:7424")
            .header("sec-fetch-site", "same-origin");
        request.header("cookie", cookie)
    }

    async fn sends(console: &Shared, request: http::request::Builder, body: String) -> (StatusCode, HeaderMap, String) {
        let from = ConnectInfo(Peer("192.0.2.7:4000".parse().unwrap()));
        let answer = answer(
            State(Arc::clone(console)),
            from,
            request.body(Body::from(body)).unwrap(),
        )
        .await;
        let (parts, body) = answer.into_parts();
        let body = to_bytes(body, FORM_MAX).await.unwrap();
        (parts.status, parts.headers, String::from_utf8(body.to_vec()).unwrap())
    }

    fn verb(is_change: bool) -> Method {
        if is_change { Method::POST } else { Method::GET }
    }

    /// A console whose user is signed in, and their cookie.
    async fn at_home(cluster: &Cluster) -> (Shared, String) {
        let door = Door::local(None);
        let link = door.link("127.0.0.1:7424");
        let console = console(cluster, door);
        let address = link.strip_prefix("http://127.0.0.1:7424").unwrap();
        let (status, headers, _) = sends(&console, asks(Method::GET, address, ""), String::new()).await;
        assert_eq!(
            (status, &headers["location"]),
            (StatusCode::SEE_OTHER, &HeaderValue::from_static("/"))
        );
        let cookie = headers["set-cookie"]
            .to_str()
            .unwrap()
            .split(';')
            .next()
            .unwrap()
            .to_owned();
        (console, cookie)
    }

    #[tokio::test]
    async fn a_form_of_too_many_fields_is_refused_before_the_sign_in() {
        let team = console(&Cluster::new(), Door::team(false));
        let (.., page) = sends(&team, asks(Method::POST, "/sign-in", ""), "a&".repeat(FIELDS_MAX + 1)).await;
        assert!(page.contains("32768 fields at most"), "{page}");
    }

    #[tokio::test]
    async fn no_page_is_for_somebody_who_is_not_signed_in() {
        let cluster = Cluster::new().knows_nobody();
        let (alone, _) = at_home(&cluster).await;
        let ended = format!("__Host-tresor={}", *ApiToken::random().unwrap().reveal());
        for route in ROUTES {
            let team = console(&cluster, Door::team(false));
            let request = |cookie: &str| asks(verb(route.is_change), route.path, cookie);
            for cookie in ["", "__Host-tresor=x", &ended] {
                let (status, headers, _) = sends(&team, request(cookie), String::new()).await;
                assert_eq!(status, StatusCode::SEE_OTHER, "{} {cookie}", route.path);
                assert!(
                    headers["location"].to_str().unwrap().starts_with("/sign-in?to=%2F"),
                    "{headers:?}"
                );
            }
            let (status, ..) = sends(&alone, request("tresor=0"), String::new()).await;
            assert_eq!(status, StatusCode::UNAUTHORIZED, "{}", route.path);
        }
    }

    #[tokio::test]
    async fn each_page_asks_for_what_its_user_may_do() {
        let denied = ROUTES.iter().map(|route| Denied {
            method: route.needs.to_owned(),
            holders: String::from("admin"),
        });
        let cluster = Cluster::new().answers(
            "WhoAmI",
            &v1::WhoAmIResponse {
                role: String::from("nobody"),
                denied: denied.collect(),
                ..v1::WhoAmIResponse::default()
            },
        );
        let (console, cookie) = at_home(&cluster).await;
        for route in ROUTES {
            let request = asks(verb(route.is_change), route.path, &cookie);
            let (status, _, page) = sends(&console, request, String::new()).await;
            assert_eq!(status, StatusCode::FORBIDDEN, "{}", route.path);
            assert!(page.contains("your role is nobody, and this needs admin"), "{page}");
        }
    }

    #[tokio::test]
    async fn other_pages_cannot_act_for_whoever_is_signed_in() {
        let cluster = Cluster::new();
        let (console, cookie) = at_home(&cluster).await;
        let changes = ROUTES.iter().filter(|route| route.is_change).map(|route| route.path);
        for path in changes.chain(["/sign-in", "/sign-out", "/tresor.v1.Admin/StartBackup"]) {
            let mut request = asks(Method::POST, path, &cookie);
            request
                .headers_mut()
                .unwrap()
                .insert("sec-fetch-site", HeaderValue::from_static("cross-site"));
            let (status, ..) = sends(&console, request, String::new()).await;
            assert_eq!(status, StatusCode::FORBIDDEN, "{path}");
        }
        assert_eq!(cluster.asked::<v1::StartBackupRequest>("StartBackup"), []);
    }

    #[tokio::test]
    async fn a_team_signs_in_with_tokens_and_gets_sessions() {
        let session = ApiToken::random().unwrap();
        let cluster = Cluster::new().answers(
            "StartSession",
            &v1::NewToken {
                token: session.reveal().to_string(),
                ..v1::NewToken::default()
            },
        );
        let console = console(&cluster, Door::team(false));
        let form = |token: &str| format!("token={token}&to=%2Fitems%3Fq%3Dweb");
        let request = || asks(Method::POST, "/sign-in", "");
        let (status, _, page) = sends(&console, request(), form("secret")).await;
        assert_eq!(status, StatusCode::UNAUTHORIZED);
        assert!(
            page.contains("This is not a token") && page.contains("/items?q=web"),
            "{page}"
        );

        let token = ApiToken::random().unwrap().reveal();
        let (status, headers, _) = sends(&console, request(), form(&token)).await;
        assert_eq!(status, StatusCode::SEE_OTHER);
        assert_eq!(headers["location"], "/items?q=web");
        let cookie = headers["set-cookie"].to_str().unwrap();
        assert!(
            cookie.starts_with(&format!("__Host-tresor={};", *session.reveal())),
            "{cookie}"
        );
        let asked = cluster.asked::<v1::StartSessionRequest>("StartSession");
        assert_eq!((asked.len(), asked[0].from.as_str()), (1, "192.0.2.7"));

        let (status, headers, _) = sends(&console, asks(Method::POST, "/sign-out", cookie), String::new()).await;
        assert_eq!(
            (status, &headers["location"]),
            (StatusCode::SEE_OTHER, &HeaderValue::from_static("/sign-in"))
        );
        assert!(headers["set-cookie"].to_str().unwrap().contains("Max-Age=0"));
        assert_eq!(cluster.asked::<v1::EndSessionRequest>("EndSession").len(), 1);
    }

    #[tokio::test]
    async fn who_guesses_tokens_has_to_wait() {
        let refusal = Status::unauthenticated("this token is not known");
        let cluster = Cluster::new().knows_nobody().fails("StartSession", refusal);
        let console = console(&cluster, Door::team(false));
        let mut codes = Vec::new();
        for _ in 0..5 {
            let form = format!("token={}", *ApiToken::random().unwrap().reveal());
            let (status, _, page) = sends(&console, asks(Method::POST, "/sign-in", ""), form).await;
            codes.push((status.as_u16(), page.contains("too many")));
        }
        assert_eq!(
            codes,
            [(401, false), (401, false), (401, false), (401, true), (401, true)]
        );
        assert_eq!(cluster.asked::<v1::StartSessionRequest>("StartSession").len(), 3);
        let cookie = format!("__Host-tresor={}", *ApiToken::random().unwrap().reveal());
        let (status, ..) = sends(&console, asks(Method::GET, "/find", &cookie), String::new()).await;
        assert_eq!(status, StatusCode::TOO_MANY_REQUESTS);
        let bearer = format!("Bearer {}", *ApiToken::random().unwrap().reveal());
        let call = asks(Method::POST, "/tresor.v1.Admin/WhoAmI", "").header("authorization", bearer);
        let (status, _, body) = sends(&console, call, String::from("{}")).await;
        assert_eq!(status, StatusCode::TOO_MANY_REQUESTS);
        assert!(body.contains(r#""kind":"retry""#), "{body}");
    }

    #[tokio::test]
    async fn whoever_sends_a_form_after_their_session_hears_that_nothing_was_done() {
        let cluster = Cluster::new().knows_nobody();
        let console = console(&cluster, Door::team(false));
        let cookie = format!("__Host-tresor={}", *ApiToken::random().unwrap().reveal());
        let request = asks(Method::POST, "/backup", &cookie);
        let request = request.header("referer", "https://127.0.0.1:7424/item?name=web");
        let (_, headers, _) = sends(&console, request, String::new()).await;
        let to = headers["location"].to_str().unwrap();
        assert_eq!(to, "/sign-in?to=%2Fitem%3Fname%3Dweb&undone=1");
        let (_, _, page) = sends(&console, asks(Method::GET, to, ""), String::new()).await;
        assert!(
            page.contains("nothing was changed") && page.contains("/item?name=web"),
            "{page}"
        );
    }

    #[tokio::test]
    async fn only_the_proxy_says_where_a_browser_is() {
        let cluster = Cluster::new();
        let from = Peer("192.0.2.7:4000".parse().unwrap());
        let mut headers = HeaderMap::new();
        for line in ["198.51.100.1", "198.51.100.2, 203.0.113.9"] {
            headers.append("x-forwarded-for", HeaderValue::from_static(line));
        }
        for (behind_proxy, place) in [(true, "203.0.113.9"), (false, "192.0.2.7")] {
            let console = console(&cluster, Door::team(behind_proxy));
            assert_eq!(console.place_of(from, &headers).to_string(), place);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_never_ends_does_not_keep_the_console() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let console = Console {
            upstream: Cluster::new().upstream(),
            door: Door::team(true),
            zone: String::from("UTC"),
        };
        let stop = CancellationToken::new();
        let serving = tokio::spawn(serve(listener, None, console, stop.clone()));
        let mut browser = TcpStream::connect(at).await.unwrap();
        let form = "POST /sign-in HTTP/1.1\r\nhost: a\r\nsec-fetch-site: same-origin\r\nexpect: 100-continue\r\ncontent-length: 5\r\n\r\n";
        browser.write_all(form.as_bytes()).await.unwrap();
        // The console waits for the rest of the form from here on.
        let mut answer = [0; 12];
        browser.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"HTTP/1.1 100");
        stop.cancel();
        let ended = timeout(2 * LAST, serving).await;
        assert!(ended.expect("it ends").unwrap().is_ok());
    }

    #[tokio::test]
    async fn pages_may_load_only_what_is_ours() {
        let (console, cookie) = at_home(&Cluster::new()).await;
        for address in ["/find?q=web", "/nowhere", "/style.css", "/sign-in"] {
            let (_, headers, _) = sends(&console, asks(Method::GET, address, &cookie), String::new()).await;
            let policy = headers["content-security-policy"].to_str().unwrap();
            assert!(
                policy.starts_with("default-src 'none';") && !policy.contains("unsafe"),
                "{address}"
            );
            assert!(headers.contains_key("cache-control"), "{address}");
        }
        let mut request = asks(Method::GET, "/view?zone=Europe/Berlin", &cookie);
        let from = HeaderValue::from_static("http://127.0.0.1:7424/items?q=web");
        request.headers_mut().unwrap().insert("referer", from);
        let (_, headers, _) = sends(&console, request, String::new()).await;
        assert_eq!(headers["location"], "/items?q=web");
        assert!(
            headers["set-cookie"]
                .to_str()
                .unwrap()
                .starts_with("zone=Europe/Berlin;")
        );
    }

    #[test]
    fn the_name_of_a_file_ends_no_header() {
        let answer = file("a\"\r\nSet-Cookie: x=\u{202e}/ü.csv", "text/csv", Body::empty());
        let name = answer.headers()["content-disposition"].to_str().unwrap();
        assert_eq!(
            name,
            "attachment; filename*=UTF-8''a%22%0D%0ASet-Cookie%3A%20x%3D%E2%80%AE%2F%C3%BC.csv"
        );
    }

    #[tokio::test]
    async fn a_made_up_token_opens_no_home() {
        let cluster = Cluster::new();
        let (console, cookie) = at_home(&cluster).await;
        let call = |shown: &str| {
            let request = Request::builder()
                .method(Method::POST)
                .uri("/tresor.v1.Admin/ListItems");
            let request = request.header("host", "127.0.0.1:7424");
            request.header("authorization", format!("Bearer {shown}"))
        };
        let made_up = ApiToken::random().unwrap().reveal();
        let (status, ..) = sends(&console, call(&made_up), String::new()).await;
        assert_eq!(status, StatusCode::UNAUTHORIZED);
        assert!(cluster.asked::<v1::ListItemsRequest>("ListItems").is_empty());
        let key = cookie.strip_prefix("tresor=").unwrap();
        let (status, ..) = sends(&console, call(key), String::new()).await;
        assert_eq!(status, StatusCode::OK);
    }

    #[tokio::test]
    async fn programs_call_the_cluster_with_json() {
        let cluster = Cluster::new().answers(
            "ListItems",
            &v1::ListItemsResponse {
                next_page_token: String::from("more"),
                ..v1::ListItemsResponse::default()
            },
        );
        let console = console(&cluster, Door::team(false));
        let token = format!("Bearer {}", *ApiToken::random().unwrap().reveal());
        let call = |method: &str, token: &str| {
            let request = Request::builder()
                .method(Method::POST)
                .uri(format!("/tresor.v1.Admin/{method}"));
            request.header("host", "backup.example").header("authorization", token)
        };
        let body = || String::from(r#"{"state": "late"}"#);
        let (status, _, answer) = sends(&console, call("ListItems", &token), body()).await;
        assert_eq!(status, StatusCode::OK, "{answer}");
        assert!(answer.contains(r#""next_page_token":"more""#), "{answer}");
        assert_eq!(cluster.asked::<v1::ListItemsRequest>("ListItems")[0].state, "late");
        for (method, token, expected) in [
            ("ListItems", "Bearer x", StatusCode::UNAUTHORIZED),
            ("ListThings", token.as_str(), StatusCode::NOT_FOUND),
            ("GetJob", token.as_str(), StatusCode::BAD_REQUEST),
        ] {
            let (status, _, answer) = sends(&console, call(method, token), body()).await;
            assert_eq!(status, expected, "{answer}");
            assert!(answer.starts_with(r#"{"error":{"#), "{answer}");
        }
        assert_eq!(cluster.lost(), 0);
        let cluster = cluster.fails("ListItems", Status::unavailable("no answer"));
        let (status, _, answer) = sends(&console, call("ListItems", &token), body()).await;
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        assert!(answer.contains(r#""kind":"retry""#), "{answer}");
        assert_eq!(cluster.lost(), 1, "somebody else is to answer the next call");
    }
}
