//! One method for each call of the Admin service, generated from `admin.proto`.
//!
//! A read-only call is retried unchanged. A mutating call gets its idempotency key here, so no command can forget it.
//! Every retry has the same key. So the change happens once, whether the request or the response was lost.

use tonic::Streaming;
use tresor_proto::encoded::{Bytes, EncodedCall};
use tresor_proto::input_limits::protobuf::decode;
use tresor_proto::v1;
use tresor_proto::v1::root_login_client::RootLoginClient;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::random_bytes;
use zeroize::Zeroizing;

use super::retry_budget::RetryBudget;
use super::{ANSWER_MAX, Cluster, ClusterError, Refusal};

/// A method takes its request, or the request's only field.
macro_rules! call {
    ($name:ident($request:ident) -> $answer:ty, [$($key:ident)?], [], $how:tt) => {
        pub async fn $name(&self, request: v1::$request) -> Result<$answer, ClusterError> {
            $(let mut request = request; request.$key = random_bytes::<16>().to_vec().into();)?
            call!(@send self, $name, request, $how)
        }
    };
    ($name:ident($request:ident) -> $answer:ty, [$($key:ident)?], [$field:ident: $type:ty], $how:tt) => {
        pub async fn $name(&self, $field: $type) -> Result<$answer, ClusterError> {
            let request = v1::$request { $field: $field.into(), $($key: random_bytes::<16>().to_vec().into())? };
            call!(@send self, $name, request, $how)
        }
    };
    (@send $cluster:ident, $name:ident, $request:ident, [unary $slow:literal $path:literal]) => {{
        let response = Box::pin($cluster.unary(EncodedCall::new($path, &$request), $slow)).await?;
        decode(response).map_err(|status| ClusterError::Refused(Box::new(Refusal::from(&status))))
    }};
    (@send $cluster:ident, $name:ident, $request:ident, [stream $slow:literal]) => {{
        let call = async || $cluster.client().$name($request.clone()).await;
        Box::pin($cluster.repeat($cluster.call_budget($slow), call)).await
    }};
}

macro_rules! calls {
    ($($name:ident($request:ident) -> $answer:ident, key $key:tt, only $only:tt, slow $slow:literal, path $path:literal;)*) => {
        $(call!($name($request) -> v1::$answer, $key, $only, [unary $slow $path]);)*
    };
}

/// Only opening a stream is retried. The reader decides how to handle a broken stream.
macro_rules! streams {
    ($($name:ident($request:ident) -> $answer:ident, key $key:tt, only $only:tt, slow $slow:literal, path $path:literal;)*) => {
        $(call!($name($request) -> Streaming<v1::$answer>, $key, $only, [stream $slow]);)*
    };
}

#[allow(dead_code, reason = "some calls are for the console")]
impl Cluster {
    tresor_proto::admin_calls!(calls);
    tresor_proto::admin_streams!(streams);
}

impl Cluster {
    fn call_budget(&self, is_slow: bool) -> RetryBudget<'_> {
        if is_slow {
            self.patience().of_long_tries()
        } else {
            self.patience()
        }
    }

    async fn unary(&self, call: EncodedCall, is_slow: bool) -> Result<Bytes, ClusterError> {
        let send = || call.send(self.channel().clone(), self.way.bearer(), ANSWER_MAX);
        self.repeat(self.call_budget(is_slow), send).await
    }

    /// An admin token for root on the coordinator whose certificate this client has.
    pub async fn root_token(&self) -> Result<Zeroizing<String>, ClusterError> {
        let request = v1::RootTokenRequest {
            idempotency_key: random_bytes::<16>().to_vec().into(),
        };
        let call = async || RootLoginClient::new(self.line()).issue(request.clone()).await;
        let issued = Box::pin(self.repeat(self.patience(), call)).await?;
        Ok(Zeroizing::new(issued.token))
    }

    /// An item of a vault. None if the cluster does not know it.
    pub async fn find_item(&self, name: &str, vault: &str) -> Result<Option<v1::Item>, ClusterError> {
        let (name, vault) = (name.to_owned(), vault.to_owned());
        match self.get_item(v1::GetItemRequest { name, vault }).await {
            Ok(item) => Ok(Some(item)),
            Err(ClusterError::Refused(refusal)) if refusal.kind == Kind::Missing => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Cancels a job, unless it has ended already.
    pub async fn end_job(&self, id: u64) -> Result<(), ClusterError> {
        match self.cancel_job(id).await {
            Err(ClusterError::Refused(_)) => Ok(()),
            cancelled => cancelled.map(drop),
        }
    }
}
