//! Sends mail by SMTP.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::message::{Mailbox, MessageBuilder};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::{Address, AsyncSmtpTransport, AsyncTransport as _, Tokio1Executor};
use tokio::net::UdpSocket;
use tresor_vocabulary::causes::chain;

use super::secret::Secret;
use super::send::{CONNECT_TIME, DeliveryError, OutgoingMessage};
use super::text;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsMode {
    /// Implicit TLS.
    Tls,
    /// Mandatory STARTTLS.
    StartTls,
    /// No TLS, for a server on the same host or network. Never used with a password.
    Plain,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    pub way: TlsMode,
    pub host: String,
    pub port: u16,
    /// None disables authentication.
    pub user: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServerError {
    #[error("must be smtps://user@host:port, smtp://user@host:port (STARTTLS) or smtp+plain://host:port")]
    Form,
    #[error("must not contain a password; give the password in a file")]
    Password,
    #[error("names a user, so it needs TLS: use smtps://, or smtp:// for STARTTLS")]
    UserWithoutTls,
}

impl Server {
    pub fn read(text: &str) -> Result<Self, ServerError> {
        let url = url::Url::parse(text.trim()).map_err(|_| ServerError::Form)?;
        let (way, port) = match url.scheme() {
            "smtps" => (TlsMode::Tls, 465),
            "smtp" => (TlsMode::StartTls, 587),
            "smtp+plain" => (TlsMode::Plain, 25),
            _ => return Err(ServerError::Form),
        };
        if url.password().is_some() {
            return Err(ServerError::Password);
        }
        let host = url
            .host_str()
            .filter(|host| !host.is_empty())
            .ok_or(ServerError::Form)?;
        if !matches!(url.path(), "" | "/") || url.query().is_some() || url.fragment().is_some() {
            return Err(ServerError::Form);
        }
        // A user may be an address, whose `@` is written directly or as a percent code.
        let user = url.username().replace("%40", "@").replace("%2B", "+");
        let user = Some(user).filter(|user| !user.is_empty());
        if user.is_some() && way == TlsMode::Plain {
            return Err(ServerError::UserWithoutTls);
        }
        Ok(Self {
            way,
            host: host.trim_start_matches('[').trim_end_matches(']').to_owned(),
            port: url.port().unwrap_or(port),
            user,
        })
    }
}

fn mailbox(text: &str) -> Result<Mailbox, DeliveryError> {
    text.parse()
        .map_err(|error| DeliveryError::new(format!("{text} is not a mail address: {error}"), true))
}

/// Whether a text is a mail address, with or without a display name.
pub fn is_address(text: &str) -> bool {
    text.parse::<Mailbox>().is_ok()
}

fn compose(to: &[String], from: &str, letter: &OutgoingMessage) -> Result<lettre::Message, DeliveryError> {
    let broken = |error: lettre::error::Error| DeliveryError::new(format!("could not write the mail: {error}"), true);
    let from = mailbox(from)?;
    let domain = Address::domain(&from.email).to_owned();
    let subject = format!("[{}] {}", letter.head.cluster_name, letter.title());
    let mut builder: MessageBuilder = lettre::Message::builder()
        .from(from)
        .subject(subject)
        .message_id(Some(format!("<tresor.{}.{}@{domain}>", letter.id, letter.head.channel)))
        .raw_header(header("X-Tresor-Id", &letter.id))
        // Suppresses automatic replies.
        .raw_header(header("Auto-Submitted", "auto-generated"))
        .header(ContentType::TEXT_PLAIN);
    for to in to {
        builder = builder.to(mailbox(to)?);
    }
    let body = format!(
        "{}\n\n{}\n-- \ncluster {}, channel {}, message {}\n",
        letter.title(),
        text::below_title(&letter.head, &letter.message),
        letter.head.cluster_name,
        letter.head.channel,
        letter.id,
    );
    builder.body(body).map_err(broken)
}

fn header(name: &'static str, value: &str) -> HeaderValue {
    HeaderValue::new(HeaderName::new_from_ascii_str(name), value.to_owned())
}

/// The EHLO name (RFC 5321, section 4.1.4): this host's FQDN, or else its source address. Many relays refuse anything else.
fn greeting(host: &str, address: Option<IpAddr>) -> ClientId {
    let is_label = |label: &str| {
        let is_plain = label.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-');
        (1..=63).contains(&label.len()) && is_plain && !label.starts_with('-') && !label.ends_with('-')
    };
    let is_name = host.contains('.') && host.split('.').all(is_label) && host.parse::<Ipv4Addr>().is_err();
    // These names are not unique to this host.
    let is_anybody = host.starts_with("localhost.") || host.ends_with(".localdomain");
    match address.map(|address| address.to_canonical()) {
        _ if is_name && !is_anybody => ClientId::Domain(host.to_owned()),
        Some(IpAddr::V4(address)) => ClientId::Ipv4(address),
        Some(IpAddr::V6(address)) => ClientId::Ipv6(address),
        None => ClientId::default(),
    }
}

/// The source address that the system would use towards a server. No packet is sent to the server.
async fn own_address(server: &Server) -> Option<IpAddr> {
    let mut found = tokio::net::lookup_host((server.host.as_str(), server.port))
        .await
        .ok()?;
    let to = found.next()?;
    let any: IpAddr = match to.ip() {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect(to).await.ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Sends a mail, and returns the server's response.
pub(super) async fn send(
    to: &[String],
    from: &str,
    server: &str,
    secret: &Secret,
    letter: &OutgoingMessage,
) -> Result<String, DeliveryError> {
    let server = Server::read(server);
    let server = server.map_err(|error| DeliveryError::new(format!("the mail server's URL {error}"), true))?;
    let mail = compose(to, from, letter)?;
    let tls = |host: &str| {
        TlsParameters::new(host.to_owned())
            .map_err(|error| DeliveryError::unclear(format!("could not prepare TLS: {}", chain(&error))))
    };
    let tls = match server.way {
        TlsMode::Tls => Tls::Wrapper(tls(&server.host)?),
        TlsMode::StartTls => Tls::Required(tls(&server.host)?),
        TlsMode::Plain => Tls::None,
    };
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let mut transport = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(&server.host)
        .hello_name(greeting(&host, own_address(&server).await))
        .port(server.port)
        .timeout(Some(CONNECT_TIME))
        .tls(tls);
    if let Some(user) = &server.user {
        transport = transport.credentials(Credentials::new(user.clone(), secret.secret.clone()));
    }
    match transport.build().send(mail).await {
        Ok(answer) => {
            let words: Vec<&str> = answer.message().collect();
            Ok(format!("SMTP {}: {}", answer.code(), words.join(" ")))
        }
        Err(error) => Err(DeliveryError::new(chain(&error), error.is_permanent())),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_greeted_by_the_hosts_full_name_or_by_its_address() {
        let greets = |host: &str, address: Option<&str>| {
            let address = address.map(|address| address.parse().unwrap());
            greeting(host, address).to_string()
        };
        let (v4, v6) = (Some("192.0.2.7"), Some("2001:db8::7"));
        assert_eq!(greets("c1.example.org", v4), "c1.example.org");
        assert_eq!(greets("c1", v4), "[192.0.2.7]");
        assert_eq!(greets("c1", v6), "[IPv6:2001:db8::7]");
        assert_eq!(greets("c1", Some("::ffff:192.0.2.7")), "[192.0.2.7]");
        for nobody in ["localhost.localdomain", "192.0.2.9", "c1..org", "c_1.example.org", ""] {
            assert_eq!(greets(nobody, v4), "[192.0.2.7]", "{nobody}");
        }
        assert_eq!(greets("c1", None), "[127.0.0.1]");
    }

    #[tokio::test]
    async fn a_greeting_is_what_the_server_hears() {
        use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = format!("smtp+plain://{}", listener.local_addr().unwrap());
        let heard = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(b"220 mail.example.org\r\n").await.unwrap();
            let mut line = String::new();
            BufReader::new(&mut stream).read_line(&mut line).await.unwrap();
            stream.write_all(b"421 not now\r\n").await.unwrap();
            line
        });
        let letter = OutgoingMessage {
            head: super::super::text::MessageHeader {
                cluster: String::new(),
                cluster_name: String::from("prod"),
                channel: String::from("ops"),
                ..Default::default()
            },
            id: String::from("1"),
            message: tresor_coordinator_state::channels::Message {
                cause: tresor_coordinator_state::channels::Cause::Digest,
                at: tresor_coordinator_state::entry::Time(0),
                notes: Vec::new(),
                more: 0,
                counts: Vec::new(),
            },
            is_test: true,
        };
        let to = [String::from("ops@example.org")];
        let refused = send(&to, "tresor@example.org", &server, &Secret::default(), &letter).await;
        assert!(!refused.unwrap_err().is_refusal);
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let greeting = greeting(&host, Some(Ipv4Addr::LOCALHOST.into()));
        assert_eq!(heard.await.unwrap(), format!("EHLO {greeting}\r\n"));
    }

    #[test]
    fn a_mail_server_is_read_from_its_url_and_never_with_a_password() {
        let read = |text: &str| Server::read(text).unwrap();
        assert_eq!(read("smtps://ops@mail.example.org").port, 465);
        let server = read("smtp://ops%40example.org@mail.example.org:2525");
        assert_eq!((server.way, server.port), (TlsMode::StartTls, 2525));
        assert_eq!(server.user.as_deref(), Some("ops@example.org"));
        assert_eq!(read("smtp+plain://localhost").way, TlsMode::Plain);
        assert_eq!(Server::read("smtps://ops:pw@mail"), Err(ServerError::Password));
        assert_eq!(Server::read("smtp+plain://ops@mail"), Err(ServerError::UserWithoutTls));
        for wrong in ["mail.example.org", "http://mail", "smtps://", "smtp://mail/path"] {
            assert_eq!(Server::read(wrong), Err(ServerError::Form), "{wrong}");
        }
    }
}
