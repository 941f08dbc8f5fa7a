//! Calls to the cluster, with the signed-in user's permissions.
//!
//! Calls are retried briefly while the cluster is unavailable, as an election takes seconds. Idempotency keys make changes apply only once.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};
use tresor_proto::encoded::{Bytes, EncodedCall};
use tresor_proto::input_limits::protobuf::decode;
use tresor_proto::token::ApiToken;
use tresor_proto::v1::{self, ErrorInfo};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::values::{FailureCause, JobState};

use crate::frame::Home;
use crate::reply::PageError;

/// Maximum response size, in bytes.
const ANSWER_MAX: usize = 16 << 20;
/// The timeout of one attempt.
const TRY: Duration = Duration::from_secs(10);
/// The timeout of a restore preview, for which a worker inspects the target and reads recipes.
const LOOK: Duration = Duration::from_secs(28);
/// How long to keep retrying while the cluster is unavailable.
const PATIENCE: Duration = Duration::from_secs(6);
/// How long a form waits for a short job. Proxies often end a request after a minute.
const JOB_PATIENCE: Duration = Duration::from_secs(25);
pub(crate) const PAUSE: Duration = Duration::from_millis(250);

/// The console's connection to a cluster or a standalone node.
///
/// An upstream that needs no tokens treats every caller as its local user. So use it only with [`Door::local`](crate::Door::local).
#[async_trait]
pub trait Upstream: Send + Sync + 'static {
    /// Returns a channel to the current endpoint. The console requests one for each call.
    fn channel(&self) -> Channel;

    /// Reports that the endpoint is unreachable or cannot serve the call. `leader` is the address to try next, or empty if unknown.
    fn lost(&self, leader: &str);

    /// Names the unreachable coordinators, as the end of a message.
    async fn down(&self) -> String {
        String::new()
    }

    /// The standalone node's home; `None` for a cluster.
    fn home(&self) -> Option<Home> {
        None
    }

    /// Opens a point for in-process file reads. Returns a channel to the `Files` service and its credentials, or `None` if workers open points.
    async fn files(&self, _point: &str) -> Option<Result<(Channel, v1::FilesAccess), Status>> {
        None
    }
}

/// A cluster client that acts for one user.
#[derive(Clone)]
pub(crate) struct Api {
    upstream: Arc<dyn Upstream>,
    /// `None` if the connection itself authenticates the caller.
    token: Option<ApiToken>,
}

#[derive(Clone)]
pub(crate) struct Bearer(Option<ApiToken>);

impl tonic::service::Interceptor for Bearer {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        if let Some(token) = &self.0 {
            token.attach(request.metadata_mut());
        }
        Ok(request)
    }
}

impl Api {
    pub(crate) fn new(upstream: Arc<dyn Upstream>, token: Option<ApiToken>) -> Self {
        Self { upstream, token }
    }

    pub(crate) async fn files_here(&self, point: &str) -> Option<Result<(Channel, v1::FilesAccess), Status>> {
        self.upstream.files(point).await
    }

    /// The raw channel, for calls that have no wrapper here.
    pub(crate) fn channel(&self) -> (Channel, Bearer) {
        (self.upstream.channel(), Bearer(self.token.clone()))
    }

    /// Waits for a job that takes seconds. It does not wait for the retry of a failed attempt.
    pub(crate) async fn finished(&self, mut job: v1::Job) -> Result<v1::Job, PageError> {
        let begun = Instant::now();
        loop {
            let failed = job.attempts.last().filter(|attempt| !attempt.failure.is_empty());
            match (job.state(), failed) {
                (Some(JobState::Done), _) => return Ok(job),
                (_, Some(attempt)) => return Err(PageError::invalid(&attempt.failure, &attempt.hint)),
                _ if job.has_ended() => {
                    return Err(PageError::invalid(
                        format!("job {} has ended without a result", job.id),
                        "",
                    ));
                }
                _ if begun.elapsed() > JOB_PATIENCE => {
                    let why = format!("job {} has not ended yet", job.id);
                    return Err(PageError::refused(
                        Kind::Retry,
                        why,
                        "Jobs says what it waits for. Send the form again later",
                    ));
                }
                _ => sleep(PAUSE / 2).await,
            }
            job = self.get_job(v1::GetJobRequest { id: job.id }).await?;
        }
    }

    async fn repeat(&self, within: Duration, call: EncodedCall) -> Result<Bytes, PageError> {
        let begun = Instant::now();
        loop {
            let (channel, bearer) = self.channel();
            let answer = timeout(within, call.send(channel, bearer, ANSWER_MAX)).await;
            let status = match answer {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) => status,
                Err(_) => Status::unavailable("no answer in time"),
            };
            let info = ErrorInfo::of(&status);
            match PageError::from(status) {
                PageError::Away(why) if begun.elapsed() > PATIENCE => {
                    return Err(PageError::Away(why + &self.upstream.down().await));
                }
                PageError::Away(_) => {}
                trouble => return Err(trouble),
            }
            self.upstream
                .lost(info.map(|info| info.leader).unwrap_or_default().as_str());
            sleep(PAUSE).await;
        }
    }
}

impl From<Status> for PageError {
    fn from(status: Status) -> Self {
        if status.code() == Code::Unauthenticated {
            return Self::SignIn;
        }
        let message = status.message().to_owned();
        let Some(info) = ErrorInfo::of(&status) else {
            // The connection broke, or the response came from a proxy.
            return Self::Away(message);
        };
        match info.kind() {
            Kind::Retry | Kind::Lost => Self::Away(message),
            Kind::Denied if info.cause() == Some(FailureCause::NeedsApproval) => Self::NeedsApproval(message),
            Kind::Denied => Self::Denied(message),
            Kind::Missing => Self::Missing(message),
            // The form was sent twice, and a computed part of it differs by now.
            Kind::Fenced if info.field == "idempotency_key" => Self::refused(
                Kind::Fenced,
                "this form was sent before, and its first result stands",
                "see Jobs",
            ),
            kind => Self::Refused {
                kind,
                field: info.field,
                message,
                hint: info.hint,
            },
        }
    }
}

macro_rules! calls {
    ($($name:ident($request:ident) -> $answer:ident, key $key:tt, only $only:tt, slow $slow:literal, path $path:literal;)*) => {
        #[allow(dead_code, reason = "the pages use only some calls")]
        impl Api {
            $(pub(crate) async fn $name(&self, request: v1::$request) -> Result<v1::$answer, PageError> {
                let call = EncodedCall::new($path, &request);
                let response = Box::pin(self.repeat(if $slow { LOOK } else { TRY }, call)).await?;
                Ok(decode(response)?)
            })*
        }
    };
}

tresor_proto::admin_calls!(calls);
