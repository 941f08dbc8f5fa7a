//! The pickers for a bucket's connection, and for the place of a store.

use askama::Template;
use bytes::Bytes;
use tresor_proto::v1;

use super::Select;
use crate::api::Api;
use crate::ask::{Fields, key_for};
use crate::command_line::CommandLine;
use crate::reply::PageError;

/// The schemes of buckets, with their labels.
const PROVIDERS: [(&str, &str); 3] = [
    ("s3", "Amazon S3, or a compatible service"),
    ("az", "Azure Blob Storage"),
    ("gs", "Google Cloud Storage"),
];

/// The fields of a connection. Their names begin with `prefix`, and no page ever gets the secret back.
#[derive(Template)]
#[template(path = "pickers/bucket.html")]
pub(crate) struct BucketForm {
    prefix: &'static str,
    settings: v1::StoreConnection,
    /// A saved connection has this URL.
    is_saved: bool,
    /// The settings differ from the saved ones.
    is_changed: bool,
    /// Stores use the saved connection.
    is_in_use: bool,
    secret: String,
}

impl BucketForm {
    pub(crate) fn of_saved(prefix: &'static str, settings: v1::StoreConnection) -> Self {
        Self {
            prefix,
            settings,
            is_saved: true,
            is_changed: false,
            is_in_use: false,
            secret: String::new(),
        }
    }

    /// Settings without a field stay as the saved connection has them.
    pub(crate) fn read(fields: &Fields, prefix: &'static str, known: &[v1::Connection]) -> Self {
        let text = |name: &str| fields.text(&format!("{prefix}{name}"));
        let scheme = PROVIDERS
            .into_iter()
            .find(|(scheme, _)| *scheme == text("kind"))
            .unwrap_or(PROVIDERS[0])
            .0;
        let bucket = text("bucket");
        let url = format!(
            "{scheme}://{}",
            bucket.trim_start_matches(&format!("{scheme}://")).trim_matches('/')
        );
        let saved = known
            .iter()
            .filter_map(|known| known.settings.clone())
            .find(|saved| saved.url == url);
        let certificates = fields.lines(&format!("{prefix}ca")).join("\n");
        let has_same_certificates = |saved: &&v1::StoreConnection| {
            saved
                .ca_certificates
                .split_whitespace()
                .eq(certificates.split_whitespace())
        };
        let settings = v1::StoreConnection {
            url,
            endpoint: text("endpoint"),
            region: text("s3_region"),
            access_key_id: text("key_id"),
            // The cluster drops the saved secret if the certificates differ by a single byte.
            ca_certificates: saved
                .as_ref()
                .filter(has_same_certificates)
                .map_or(certificates.clone(), |saved| saved.ca_certificates.clone()),
            allow_http: text("http") == "1",
            virtual_hosted: text("virtual") == "1",
            overwrites: text("overwrites") == "1",
            server_side_encryption: text("encryption"),
            kms_key_id: text("kms_key"),
            ..saved.clone().unwrap_or_default()
        };
        Self {
            prefix,
            is_saved: saved.is_some(),
            is_changed: saved.as_ref() != Some(&settings),
            is_in_use: known
                .iter()
                .any(|known| known.settings == saved && !known.stores.is_empty()),
            secret: text("secret"),
            settings,
        }
    }

    fn parts(&self) -> (&str, &str) {
        self.settings.url.split_once("://").unwrap_or_default()
    }

    fn field(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// The choice of the provider, for a page that has only this form.
    pub(crate) fn provider(&self) -> Select {
        Select::new("Provider", self.field("kind"), self.parts().0).options(PROVIDERS)
    }

    fn encryption(&self) -> Select {
        Select::new(
            "Encryption that the bucket demands",
            self.field("encryption"),
            &self.settings.server_side_encryption,
        )
        .option("", "None")
        .names(["AES256", "aws:kms", "aws:kms:dsse"])
    }

    fn certificates(&self) -> Vec<&str> {
        self.settings.ca_certificates.lines().collect()
    }

    pub(crate) fn url(&self) -> &str {
        &self.settings.url
    }

    pub(crate) fn request(&self, key: &Bytes) -> Result<v1::SetConnectionRequest, PageError> {
        if self.parts().1.is_empty() {
            return Err(PageError::invalid("the bucket's name is missing", ""));
        }
        if self.settings.endpoint.starts_with("http://") && !self.settings.allow_http {
            return Err(PageError::invalid(
                "the endpoint has no TLS",
                "use https://, or select “Allow an endpoint without TLS”",
            ));
        }
        Ok(v1::SetConnectionRequest {
            idempotency_key: key_for(key, &self.field("connection")),
            settings: Some(self.settings.clone()),
            secret: self.secret.clone(),
            ..Default::default()
        })
    }

    /// Saves a connection that the user takes for a new one.
    ///
    /// Other vaults may depend on a saved connection, so only its own form changes it. A repeated form skips it, and needs no new approval.
    pub(crate) async fn connect(&self, api: &Api, key: &Bytes) -> Result<(), PageError> {
        match (self.is_in_use, self.is_changed) {
            (true, true) => Err(PageError::invalid(
                "this bucket is connected with other settings, and stores use it",
                "choose it as a connected bucket, or edit it under Vaults, Store connections",
            )),
            (true, false) => Ok(()),
            (false, false) if self.secret.is_empty() => Ok(()),
            (false, _) => api.set_connection(self.request(key)?).await.map(drop),
        }
    }

    pub(crate) fn command(&self) -> CommandLine {
        let settings = &self.settings;
        let timeout = Some(settings.request_timeout_seconds).filter(|seconds| *seconds > 0);
        let has_secret = self.is_changed && (!settings.access_key_id.is_empty() || self.parts().0 == "gs");
        CommandLine::new("tresor connection set")
            .argument(&settings.url)
            .option("endpoint", &settings.endpoint)
            .option("region", &settings.region)
            .option("access-key-id", &settings.access_key_id)
            .options("secret-file", has_secret.then_some("FILE"))
            .options(
                "ca-certificates-file",
                (!settings.ca_certificates.is_empty()).then_some("FILE"),
            )
            .flag("allow-http", settings.allow_http)
            .flag("skip-signature", settings.skip_signature)
            .flag("virtual-hosted", settings.virtual_hosted)
            .flag("no-create-only", settings.overwrites)
            .options("request-timeout", timeout.map(|seconds| seconds.to_string()))
            .option("server-side-encryption", &settings.server_side_encryption)
            .option("kms-key-id", &settings.kms_key_id)
    }
}

/// Where a store is: in a connected bucket, in a new one, in a directory, or at a URL that the workers know.
#[derive(Template)]
#[template(path = "pickers/store.html")]
pub(crate) struct StorePicker {
    prefix: &'static str,
    kind: String,
    connections: Vec<String>,
    connection: String,
    bucket: BucketForm,
    folder: String,
    directory: String,
    typed_url: String,
}

impl StorePicker {
    pub(crate) fn read(fields: &Fields, prefix: &'static str, known: &[v1::Connection]) -> Self {
        let name = |name: &str| format!("{prefix}{name}");
        let connections = Vec::from_iter(
            known
                .iter()
                .filter_map(|known| Some(known.settings.as_ref()?.url.clone())),
        );
        let usual = match () {
            () if fields.has(&name("url")) => "url",
            () if connections.is_empty() => "s3",
            () => "connected",
        };
        Self {
            prefix,
            kind: fields.text_or(&name("kind"), usual),
            connection: fields.text_or(&name("connection"), connections.first().map_or("", String::as_str)),
            connections,
            bucket: BucketForm::read(fields, prefix, known),
            folder: fields.text(&name("folder")),
            directory: fields.text(&name("directory")),
            typed_url: fields.text(&name("url")),
        }
    }

    /// The form of a replica starts with a bucket that holds no store of the vault.
    pub(crate) fn apart_from(mut self, vault: &v1::Vault) -> Self {
        let stores = || vault.stores.iter().map(|store| &store.url).chain([&vault.url]);
        let is_unused = |bucket: &&String| stores().all(|store| !store.starts_with(&format!("{bucket}/")));
        match self.connections.iter().find(is_unused) {
            Some(bucket) => self.connection = bucket.clone(),
            None => self.kind = PROVIDERS[0].0.to_owned(),
        }
        self
    }

    fn kinds(&self) -> Select {
        let connected = (!self.connections.is_empty()).then_some(("connected", "A connected bucket"));
        Select::new("Kind of store", self.bucket.field("kind"), &self.kind)
            .options(connected)
            .options(PROVIDERS)
            .option("directory", "A directory on the workers")
            .option("url", "A URL that the workers' own settings open")
    }

    fn buckets(&self) -> Select {
        Select::new("Connected bucket", self.bucket.field("connection"), &self.connection).names(&self.connections)
    }

    /// The connection that must be saved first.
    pub(crate) fn new_connection(&self) -> Option<&BucketForm> {
        PROVIDERS
            .iter()
            .any(|(scheme, _)| *scheme == self.kind)
            .then_some(&self.bucket)
    }

    /// The store's URL. In a bucket, the folder is named after the vault unless the user has named it.
    pub(crate) fn url(&self, vault: &str) -> String {
        let folder = Some(self.folder.trim_matches('/'))
            .filter(|folder| !folder.is_empty())
            .unwrap_or(vault);
        match self.kind.as_str() {
            "connected" => format!("{}/{folder}", self.connection),
            "directory" => format!(
                "file://{}",
                self.directory.trim_start_matches("file://").trim_end_matches('/')
            ),
            "url" => self.typed_url.trim_end_matches('/').to_owned(),
            _ => format!("{}/{folder}", self.bucket.url()),
        }
    }
}
