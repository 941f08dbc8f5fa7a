//! Classifies the responses of object stores.
//!
//! object_store recognises a missing key, a taken name and a missing permission. All other errors are one variant whose cause
//! is only in its text. So each request passes through [`ClassifyingService`]. It reads the status and the store's error code, and adds
//! an [`ErrorResponse`] to the sources of the error. It also separates answers of the store from those of a service for credentials.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use async_trait::async_trait;
use futures::StreamExt;
use http::uri::Authority;
use http::{HeaderMap, Method, StatusCode, header};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
    ReqwestConnector,
};
use tresor_vocabulary::causes::{innermost, sources};

use super::listing::{PageFault, check_page, without_invalid_names};
use super::tls::{self, ExtraRoots};
use super::transport::{PacedBody, Transport};
use super::version_client::PutLock;
use super::version_dialect::Dialect;
use super::{BackendError, Counters, RefusalCause};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResponseClass {
    Missing,
    Exists,
    Range,
    Denied,
    Full,
    Later,
    Refused,
}

/// An error response, or a request that got no response.
#[derive(Debug, Clone)]
pub(super) struct ErrorResponse {
    pub(super) verdict: ResponseClass,
    pub(super) reason: Option<RefusalCause>,
    text: String,
}

impl fmt::Display for ErrorResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Error for ErrorResponse {}

impl From<PageFault> for ErrorResponse {
    fn from(fault: PageFault) -> Self {
        Self {
            verdict: match fault {
                PageFault::Truncated => ResponseClass::Later,
                PageFault::Foreign => ResponseClass::Refused,
            },
            reason: None,
            text: fault.to_string(),
        }
    }
}

/// Maximum bytes to read of an error response's body.
const BODY_MAX: usize = 64 << 10;
/// Maximum characters to report of a text from the store.
const TEXT_MAX: usize = 200;
/// Consecutive `IncompleteBody` errors that mean a full store. MinIO answers so while its disk is full; a bad link does so only sometimes.
const INCOMPLETE_MAX: u32 = 3;

/// What a status and the store's error code mean. Codes of S3 and its relatives, Azure Blob and Google Cloud Storage.
///
/// Sources: S3 API reference, "Error responses"; Azure, "Blob service error codes"; GCS XML API, "HTTP status and error codes".
fn judge(status: u16, code: &str) -> ResponseClass {
    match (status, code) {
        // The bucket is missing, not the object.
        (404, "NoSuchBucket" | "ContainerNotFound" | "ResourceNotFound" | "AccountNotFound") => ResponseClass::Refused,
        (404, _) => ResponseClass::Missing,
        (412, _) => ResponseClass::Exists,
        // Two conditional puts of one name conflicted, and neither succeeded. Or the bucket is being changed.
        (409, "ConditionalRequestConflict" | "OperationAborted" | "ContainerBeingDeleted" | "AccountBeingCreated") => {
            ResponseClass::Later
        }
        (409, "BlobAlreadyExists" | "PreconditionFailed" | "ConditionNotMet" | "ResourceAlreadyExists" | "") => {
            ResponseClass::Exists
        }
        (416, _) => ResponseClass::Range,
        // Quotas have several status codes.
        (507, _) => ResponseClass::Full,
        (_, code)
            if code.contains("QuotaExceeded") || code.contains("StorageFull") || code == "InsufficientStorage" =>
        {
            ResponseClass::Full
        }
        (401 | 403, _) | (400, "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired") => ResponseClass::Denied,
        // Bytes were corrupted or lost in transit.
        (
            400,
            "RequestTimeout"
            | "BadDigest"
            | "InvalidDigest"
            | "IncompleteBody"
            | "XAmzContentSHA256Mismatch"
            | "Md5Mismatch",
        ) => ResponseClass::Later,
        (408 | 425 | 429, _) => ResponseClass::Later,
        (501 | 505, _) => ResponseClass::Refused,
        (500.., _) => ResponseClass::Later,
        _ => ResponseClass::Refused,
    }
}

/// ◆ Whether a 404 shows that an object is missing. A proxy also answers 404 while its backend restarts, but without the store's error code.
fn proves_absence(method: &Method, is_listing: bool, body: &str) -> bool {
    match *method {
        // This response has no body, so the caller confirms it with a GET.
        Method::HEAD => true,
        // A store without batch deletes answers so. The caller then deletes each object alone.
        Method::POST => true,
        _ => !is_listing && element(body, "Code").is_some_and(|code| !code.is_empty()),
    }
}

/// Returns the text between `<tag>` and `</tag>`.
pub(super) fn element<'a>(body: &'a str, tag: &str) -> Option<&'a str> {
    let start = body.find(&format!("<{tag}>"))? + tag.len() + 2;
    let length = body[start..].find(&format!("</{tag}>"))?;
    Some(&body[start..start + length])
}

/// Keeps only the status, code and message of an error response. The rest of the body may contain a signature or a key id.
fn read_answer(status: u16, reason: &str, body: &str) -> ErrorResponse {
    let code = element(body, "Code").unwrap_or_default();
    // A proxy's HTML error page adds nothing to its status.
    let is_plain = code.is_empty() && !body.to_ascii_lowercase().contains("<html");
    let message = element(body, "Message").unwrap_or(if is_plain { body } else { "" });
    let message: String = message
        .lines()
        .next()
        .unwrap_or_default()
        .chars()
        .filter(|c| !c.is_control())
        .take(TEXT_MAX)
        .collect();
    let mut text = format!("{status} {}", if code.is_empty() { reason } else { code });
    if !message.is_empty() {
        text = format!("{text}: {message}");
    }
    let reason = RefusalCause::of_response(status, code, &message);
    let verdict = match reason {
        Some(RefusalCause::Quota) => ResponseClass::Full,
        Some(RefusalCause::Archived | RefusalCause::ReadOnly) => ResponseClass::Denied,
        _ if message.contains("no space left on device") => ResponseClass::Full,
        _ => judge(status, code),
    };
    ErrorResponse { verdict, reason, text }
}

#[derive(Debug, Clone)]
pub(super) struct ClassifyingConnector {
    bucket: String,
    host: Option<String>,
    trust: ExtraRoots,
    known: Arc<ResponseState>,
}

/// State learned from a store's responses, shared with the clients that fetch its credentials.
#[derive(Debug, Default)]
struct ResponseState {
    /// The store or the credentials service has answered successfully once, so later failures are not due to a wrong address.
    answered: AtomicBool,
    /// The bucket uses object lock, and rejects puts without a checksum.
    wants_digests: AtomicBool,
    /// `IncompleteBody` errors since the last successful put.
    incomplete: AtomicU32,
    counters: Arc<Counters>,
}

impl ClassifyingConnector {
    /// `host` is the bucket's own host, if requests do not name the bucket. `trust` holds the extra trusted certificates.
    pub(super) fn new(bucket: &str, host: Option<String>, trust: ExtraRoots, counters: &Arc<Counters>) -> Self {
        Self {
            bucket: bucket.into(),
            host,
            trust,
            known: Arc::new(ResponseState {
                counters: Arc::clone(counters),
                ..ResponseState::default()
            }),
        }
    }
}

impl HttpConnector for ClassifyingConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let paced = Transport::new(options, &self.trust)?;
        let inner = match self.trust.has_server() {
            true => paced.client(),
            false => ReqwestConnector::default().connect(options)?,
        };
        let service = ClassifyingService {
            inner,
            paced,
            bucket: self.bucket.clone(),
            host: self.host.clone(),
            known: Arc::clone(&self.known),
        };
        Ok(HttpClient::new(service))
    }
}

#[derive(Debug)]
struct ClassifyingService {
    inner: HttpClient,
    /// Sends bodies slice by slice.
    paced: Transport,
    bucket: String,
    host: Option<String>,
    known: Arc<ResponseState>,
}

/// Whether a request is for the store: it names the bucket, or goes to the bucket's own host. Others fetch credentials.
fn is_for_store(host: &str, path: &str, bucket: &str, own: Option<&str>) -> bool {
    let is_virtual = host.strip_prefix(bucket).is_some_and(|rest| rest.starts_with('.'));
    // Check two path segments, because some stores' paths begin with the account.
    is_virtual || own == Some(host) || path.split('/').skip(1).take(2).any(|part| part == bucket)
}

/// Whether the store refused a put because it has no checksum. S3 wants one for objects under object lock.
fn wants_digest(error: &HttpError) -> bool {
    let answer = sources(error).find_map(|error| error.downcast_ref::<ErrorResponse>());
    answer.is_some_and(|answer| {
        let text = answer.text.to_ascii_lowercase();
        answer.verdict == ResponseClass::Refused && (text.contains("content-md5") || text.contains("x-amz-checksum"))
    })
}

impl ClassifyingService {
    fn unreached(&self, host: &str, is_http: bool, for_store: bool, error: &HttpError) -> HttpError {
        let kind = error.kind();
        let answered = self.known.answered.load(Relaxed);
        let broken = tls::cause(error);
        let verdict = if broken.is_some_and(tls::is_lasting) {
            ResponseClass::Refused
        } else if !for_store && !answered {
            // This host is not in a cloud, and neither the environment nor the configuration has a key.
            ResponseClass::Denied
        } else if kind == HttpErrorKind::Unknown && is_http && !answered {
            // Plain HTTP is not allowed, or the server does not speak HTTP.
            ResponseClass::Refused
        } else {
            ResponseClass::Later
        };
        let what = match (for_store, kind) {
            (false, _) => "no credentials from",
            (true, HttpErrorKind::Connect) => "no connection to",
            (true, HttpErrorKind::Timeout) => "no answer in time from",
            (true, _) => "no complete answer from",
        };
        let name = host.parse::<Authority>();
        let name = name.as_ref().map_or(host, Authority::host);
        let why = broken.and_then(|error| tls::describe(error, name));
        let text = format!("{what} {host}: {}", why.unwrap_or_else(|| innermost(error).to_string()));
        let reason = None;
        HttpError::new(kind, ErrorResponse { verdict, reason, text })
    }

    /// Notes whether the bucket keeps versions of an object, or has a rule that deletes it.
    fn note_lifecycle(&self, headers: &HeaderMap, is_read: bool) {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let version = text("x-amz-version-id").or_else(|| text("x-ms-version-id"));
        // Garage names a version for each put, although it keeps none.
        let has_version = is_read && version.is_some_and(|id| !matches!(id, "" | "null"));
        let expiry = text("x-amz-expiration").and_then(|rule| rule.split_once("expiry-date=\"")?.1.split('"').next());
        if has_version || expiry.is_some() {
            let lifecycle = &mut self.known.counters.now().lifecycle;
            lifecycle.has_versions |= has_version;
            if let Some(date) = expiry {
                lifecycle
                    .expiry
                    .get_or_insert_with(|| date.chars().take(TEXT_MAX).collect());
            }
        }
    }

    async fn ask(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let uri = request.uri();
        let host = uri
            .authority()
            .map(|authority| authority.as_str().to_owned())
            .unwrap_or_default();
        let is_http = uri.scheme_str() == Some("http");
        let for_store = is_for_store(&host, uri.path(), &self.bucket, self.host.as_deref());
        let method = request.method().clone();
        let is_put = method == Method::PUT;
        let is_read = matches!(method, Method::GET | Method::HEAD);
        let is_conditional = is_put && request.headers().contains_key(header::IF_NONE_MATCH);
        let is_listing = uri
            .query()
            .is_some_and(|query| query.contains("list-type=") || query.contains("comp=list"));
        let sent = match request.extensions().get::<PacedBody>().cloned() {
            Some(body) => self.paced.send(request, body).await,
            None => self.inner.execute(request).await,
        };
        let response = match sent {
            Ok(response) => response,
            Err(error) => return Err(self.unreached(&host, is_http, for_store, &error)),
        };
        let status = response.status();
        if status.is_success() || status.is_informational() {
            self.known.answered.store(true, Relaxed);
            if is_put {
                self.known.incomplete.store(0, Relaxed);
            }
            self.note_lifecycle(response.headers(), is_read);
            let date = response.headers().get(header::DATE).filter(|_| for_store);
            if let Some(date) = date.and_then(|date| tresor_vocabulary::lock::StoreTime::parse(date.to_str().ok()?)) {
                self.known.counters.now().date = Some((date, std::time::Instant::now()));
            }
            return normalized(response, is_listing).await;
        }
        // object_store requests instance credentials in two ways, and the 403 tells it which one works.
        if status.as_u16() < 400 || (!for_store && status.as_u16() == 403) {
            return Ok(response);
        }
        let (parts, body) = response.into_parts();
        let body = text(body).await;
        let mut answer = read_answer(
            parts.status.as_u16(),
            parts.status.canonical_reason().unwrap_or_default(),
            &body,
        );
        if for_store && answer.verdict == ResponseClass::Missing && !proves_absence(&method, is_listing, &body) {
            answer.verdict = ResponseClass::Later;
            answer
                .text
                .push_str(" (not a store's answer; check the endpoint and its proxy)");
        }
        if is_conditional && parts.status == StatusCode::NOT_IMPLEMENTED {
            answer.reason = Some(RefusalCause::NoConditionalPuts);
        }
        if answer.text.contains("IncompleteBody") && self.known.incomplete.fetch_add(1, Relaxed) + 1 >= INCOMPLETE_MAX {
            answer.verdict = ResponseClass::Full;
        }
        if !for_store {
            // "Not found" from a service for credentials does not mean that an object is missing.
            if answer.verdict != ResponseClass::Later {
                answer.verdict = ResponseClass::Denied;
            }
            answer.text = format!("no credentials from {host}: {}", answer.text);
        }
        Err(HttpError::new(HttpErrorKind::Unknown, answer))
    }
}

#[async_trait]
impl HttpService for ClassifyingService {
    /// Adds `Content-MD5` only if the store demanded a checksum. The header is unsigned, so it can be added here.
    /// Amazon gets a better, signed checksum instead. Other stores reject every put with a header that they do not know.
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let Some(body) = request.extensions().get::<PacedBody>().cloned() else {
            return self.ask(request).await;
        };
        if let Some(lock) = request.extensions().get::<PutLock>().cloned() {
            // S3 locks no object without a checksum.
            if lock.0.dialect == Dialect::S3
                && !request
                    .headers()
                    .keys()
                    .any(|name| name.as_str().starts_with("x-amz-checksum"))
            {
                request.headers_mut().insert("content-md5", body.digest().await?);
            }
            lock.apply(&mut request)
                .await
                .map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
            return self.ask(request).await;
        }
        let wants_digests = &self.known.wants_digests;
        if !wants_digests.load(Relaxed) {
            match self.ask(request.clone()).await {
                Err(error) if wants_digest(&error) => wants_digests.store(true, Relaxed),
                answer => return answer,
            }
        }

        request.headers_mut().insert("content-md5", body.digest().await?);
        self.ask(request).await
    }
}

/// Fixes a successful response that object_store would reject, and rejects a page that it would take for a listing's end.
async fn normalized(mut response: HttpResponse, is_listing: bool) -> Result<HttpResponse, HttpError> {
    // `rclone serve s3` sends the right range with status 200. object_store still compares the range with the one it asked for.
    if response.status() == StatusCode::OK && response.headers().contains_key(header::CONTENT_RANGE) {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    if !is_listing {
        return Ok(response);
    }
    let (parts, body) = response.into_parts();
    let page = without_invalid_names(&String::from_utf8_lossy(&body.bytes().await?));
    check_page(&page).map_err(|fault| HttpError::new(HttpErrorKind::Unknown, ErrorResponse::from(fault)))?;
    Ok(HttpResponse::from_parts(parts, page.into()))
}

async fn text(body: HttpResponseBody) -> String {
    let mut bytes = Vec::new();
    let mut stream = body.bytes_stream();
    while let Some(Ok(chunk)) = stream.next().await {
        bytes.extend_from_slice(&chunk[..chunk.len().min(BODY_MAX - bytes.len())]);
        if bytes.len() == BODY_MAX {
            break;
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Turns an error of object_store into ours. `end` is the end of the range that was asked for.
pub(super) fn refine(operation: &'static str, name: &str, end: u64, error: &object_store::Error) -> BackendError {
    let (verdict, answer) = match sources(error).find_map(|error| error.downcast_ref::<ErrorResponse>()) {
        Some(answer) => (answer.verdict, Some(answer.clone())),
        None => (classify(error), None),
    };
    let name = name.to_owned();
    let source: Box<dyn Error + Send + Sync> = match answer {
        Some(answer) => Box::new(answer),
        // These texts repeat their sources, so use only the outer one.
        None => error.to_string().into(),
    };
    match verdict {
        ResponseClass::Missing => BackendError::NotFound(name),
        ResponseClass::Exists if operation == "put" => BackendError::Exists(name),
        ResponseClass::Range if operation == "read" => BackendError::Range(name, end),
        ResponseClass::Denied => BackendError::Denied(operation, name, source),
        ResponseClass::Full => BackendError::Full(operation, name, source),
        ResponseClass::Later => BackendError::unavailable(operation, name, source),
        ResponseClass::Exists | ResponseClass::Range | ResponseClass::Refused => {
            BackendError::refused(operation, name, source)
        }
    }
}

/// Classifies errors without an `ErrorResponse`: object_store's own, and interrupted response bodies.
fn classify(error: &object_store::Error) -> ResponseClass {
    use object_store::Error as E;
    match error {
        E::NotFound { .. } => ResponseClass::Missing,
        E::AlreadyExists { .. } | E::Precondition { .. } | E::NotModified { .. } => ResponseClass::Exists,
        E::PermissionDenied { .. } | E::Unauthenticated { .. } => ResponseClass::Denied,
        E::Generic { .. } if sources(error).any(|error| error.is::<HttpError>()) => ResponseClass::Later,
        _ => ResponseClass::Refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses_and_codes_mean_what_helps() {
        for (status, code, verdict) in [
            (404, "NoSuchKey", ResponseClass::Missing),
            (404, "BlobNotFound", ResponseClass::Missing),
            (404, "", ResponseClass::Missing),
            (404, "NoSuchBucket", ResponseClass::Refused),
            (404, "ContainerNotFound", ResponseClass::Refused),
            (412, "PreconditionFailed", ResponseClass::Exists),
            (409, "BlobAlreadyExists", ResponseClass::Exists),
            (409, "ConditionalRequestConflict", ResponseClass::Later),
            (409, "BlobImmutableDueToPolicy", ResponseClass::Refused),
            (401, "", ResponseClass::Denied),
            (403, "AccessDenied", ResponseClass::Denied),
            (400, "ExpiredToken", ResponseClass::Denied),
            (400, "InvalidRequest", ResponseClass::Refused),
            (400, "BadDigest", ResponseClass::Later),
            (403, "QuotaExceeded", ResponseClass::Full),
            (507, "XMinioStorageFull", ResponseClass::Full),
            (416, "InvalidRange", ResponseClass::Range),
            (429, "", ResponseClass::Later),
            (500, "InternalError", ResponseClass::Later),
            (501, "NotImplemented", ResponseClass::Refused),
            (503, "SlowDown", ResponseClass::Later),
            (504, "", ResponseClass::Later),
            (301, "PermanentRedirect", ResponseClass::Refused),
        ] {
            assert_eq!(judge(status, code), verdict, "{status} {code}");
        }
    }

    #[test]
    fn the_cause_of_a_refusal_counts_and_not_its_status() {
        use RefusalCause::{Archived, Clock, Quota, ReadOnly, TooLarge};
        use ResponseClass::{Denied, Full, Later, Refused};
        for (status, code, message, verdict, reason) in [
            (
                403,
                "AccessDenied",
                "Forbidden: Bucket size quota is reached",
                Full,
                Some(Quota),
            ),
            (
                403,
                "AccessDenied",
                "Cannot upload files, storage cap exceeded.",
                Full,
                Some(Quota),
            ),
            (400, "XMinioAdminBucketQuotaExceeded", "", Full, Some(Quota)),
            (429, "", "Quota exceeded for requests", Later, None),
            (500, "InternalError", "write: no space left on device", Full, None),
            (500, "InternalError", "read-only file system", Denied, Some(ReadOnly)),
            (403, "RequestTimeTooSkewed", "", Denied, Some(Clock)),
            (403, "InvalidObjectState", "", Denied, Some(Archived)),
            (409, "BlobArchived", "", Denied, Some(Archived)),
            (413, "", "", Refused, Some(TooLarge)),
            (403, "AccessDenied", "Access Denied.", Denied, None),
        ] {
            let answer = read_answer(status, "", &format!("<Code>{code}</Code><Message>{message}</Message>"));
            assert_eq!((answer.verdict, answer.reason), (verdict, reason), "{answer}");
        }
        let page = read_answer(413, "Payload Too Large", "<html>\n<head>");
        assert_eq!(page.to_string(), "413 Payload Too Large");
    }

    #[test]
    fn an_answer_tells_code_and_message_and_no_secret() {
        let body = "<?xml version=\"1.0\"?>\n<Error><Code>SignatureDoesNotMatch</Code><Message>The signature\ndoes not match</Message>\
                    <AWSAccessKeyId>AKIA1</AWSAccessKeyId><StringToSign>AWS4-HMAC</StringToSign></Error>";
        assert_eq!(
            read_answer(403, "Forbidden", body).to_string(),
            "403 SignatureDoesNotMatch: The signature"
        );
        assert_eq!(read_answer(502, "Bad Gateway", "").to_string(), "502 Bad Gateway");
        assert_eq!(
            read_answer(502, "Bad Gateway", "upstream\u{7} is away\nmore").to_string(),
            "502 Bad Gateway: upstream is away"
        );
        assert_eq!(
            read_answer(500, "x", "<Code>broken</Code").to_string(),
            "500 x: <Code>broken</Code"
        );
        assert!(read_answer(500, "x", &"y".repeat(10_000)).to_string().len() < 300);
    }

    #[test]
    fn requests_for_credentials_are_told_from_those_for_the_store() {
        for (host, path) in [
            ("bucket.s3.eu-west-1.amazonaws.com", "/packs/1"),
            ("127.0.0.1:9000", "/bucket/packs/1"),
            ("127.0.0.1:9000", "/bucket"),
            ("127.0.0.1:10000", "/account/bucket/packs/1"),
        ] {
            assert!(is_for_store(host, path, "bucket", None), "{host}{path}");
        }
        for (host, path) in [
            ("169.254.169.254", "/latest/api/token"),
            ("sts.amazonaws.com", "/"),
            ("bucketx.s3.amazonaws.com", "/a/b/bucket"),
        ] {
            assert!(!is_for_store(host, path, "bucket", None), "{host}{path}");
        }
        // The bucket's own host, under whatever name.
        let own = Some("backups.example.org");
        assert!(is_for_store("backups.example.org", "/packs/1", "bucket", own));
        assert!(!is_for_store("169.254.169.254", "/latest/api/token", "bucket", own));
    }
}
