//! Signs and sends the requests of `version_dialect`, and adds locks to the puts of object_store.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderMap, HeaderValue, Method, header};
use md5::{Digest as _, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::azure::{AzureAuthorizer, AzureCredential, AzureCredentialProvider};
use object_store::client::HttpConnector as _;
use object_store::client::{HttpClient, HttpRequest};
use object_store::gcp::GcpCredentialProvider;
use object_store::{ClientOptions, Result};
use tokio::sync::OnceCell;
use tresor_vocabulary::ids::unhex;
use url::form_urlencoded::byte_serialize;

use super::response_class::ClassifyingConnector;
use super::version_dialect::{Call, Dialect, Pairs};
use super::{Cause, Lock};

#[derive(Debug)]
pub(super) enum Signer {
    /// With the region.
    S3(AwsCredentialProvider, String),
    /// With the account.
    Azure(AzureCredentialProvider, String),
    Google(GcpCredentialProvider),
}

#[derive(Debug)]
pub(super) struct VersionClient {
    pub(super) dialect: Dialect,
    bucket_url: String,
    signer: Option<Signer>,
    connector: (ClassifyingConnector, ClientOptions),
    /// Most processes never need this client, and loading its certificates takes milliseconds.
    http: OnceCell<HttpClient>,
}

/// The extension of a put that is to be locked.
#[derive(Debug, Clone)]
pub(super) struct PutLock(pub(super) Arc<VersionClient>, pub(super) Lock);

fn failed(source: impl Into<Cause>) -> object_store::Error {
    object_store::Error::Generic {
        store: "versions",
        source: source.into(),
    }
}

impl PutLock {
    pub(super) async fn apply(&self, request: &mut HttpRequest) -> Result<()> {
        self.0.sign(request, self.0.dialect.lock_headers(self.1)).await
    }
}

impl VersionClient {
    pub(super) fn new(
        bucket_url: String,
        signer: Signer,
        is_unsigned: bool,
        connector: (ClassifyingConnector, ClientOptions),
    ) -> Arc<Self> {
        let dialect = match signer {
            Signer::S3(..) => Dialect::S3,
            Signer::Azure(..) => Dialect::Azure,
            Signer::Google(_) => Dialect::Google,
        };
        Arc::new(Self {
            dialect,
            bucket_url,
            signer: (!is_unsigned).then_some(signer),
            connector,
            http: OnceCell::new(),
        })
    }

    /// Adds headers, and signs the request. It may have been signed before.
    async fn sign(&self, request: &mut HttpRequest, headers: Pairs) -> Result<()> {
        for (name, value) in headers {
            request
                .headers_mut()
                .insert(name, HeaderValue::try_from(value).map_err(failed)?);
        }
        request.headers_mut().remove(header::AUTHORIZATION);
        match &self.signer {
            None => Ok(()),
            Some(Signer::S3(credentials, region)) => {
                // Reuse the hash of the body.
                let hash = request
                    .headers()
                    .get("x-amz-content-sha256")
                    .map(|hash| unhex::<32>(hash.to_str().ok()?));
                let credential = credentials.get_credential().await?;
                let signer = AwsAuthorizer::new(&credential, "s3", region).with_sign_payload(hash != Some(None));
                signer.try_authorize(request, hash.flatten().as_ref().map(|hash| &hash[..]))
            }
            Some(Signer::Azure(credentials, account)) => match &*credentials.get_credential().await? {
                // A shared access signature is in the query already, and covers no headers.
                AzureCredential::SASToken(_) if request.extensions().get::<PutLock>().is_some() => Ok(()),
                credential => AzureAuthorizer::new(credential, account).try_authorize(request),
            },
            Some(Signer::Google(credentials)) => {
                let bearer = format!("Bearer {}", credentials.get_credential().await?.bearer);
                request
                    .headers_mut()
                    .insert(header::AUTHORIZATION, HeaderValue::try_from(bearer).map_err(failed)?);
                Ok(())
            }
        }
    }

    /// An empty `key` means the bucket.
    pub(super) async fn send(&self, key: &str, call: &Call) -> Result<(HeaderMap, String)> {
        let encode = |text: &str| String::from_iter(byte_serialize(text.as_bytes())).replace('+', "%20");
        let path: String = key
            .split_terminator('/')
            .map(|part| format!("/{}", encode(part)))
            .collect();
        let query = Vec::from_iter(call.query.iter().map(|(key, value)| format!("{key}={}", encode(value)))).join("&");
        let request = http::Request::builder()
            .method(&call.method)
            .uri(format!("{}{path}?{query}", self.bucket_url));
        let (mut request, mut headers) = (
            request.body(call.body.clone().into()).map_err(failed)?,
            call.headers.clone(),
        );
        headers.extend((call.method == Method::PUT).then(|| ("content-length", call.body.len().to_string())));
        headers
            .extend((!call.body.is_empty()).then(|| ("content-md5", BASE64_STANDARD.encode(Md5::digest(&call.body)))));
        self.sign(&mut request, headers).await?;
        let http = self
            .http
            .get_or_try_init(|| async { self.connector.0.connect(&self.connector.1) })
            .await?;
        let (head, body) = http.execute(request).await.map_err(failed)?.into_parts();
        if !head.status.is_success() {
            return Err(failed(head.status.to_string()));
        }
        Ok((
            head.headers,
            String::from_utf8_lossy(&body.bytes().await.map_err(failed)?).into_owned(),
        ))
    }
}
