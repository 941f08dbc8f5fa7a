//! Adds pages of metrics to a bundle.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{METRICS_PORT, SupportBundleArgs};

use super::Bundle;

/// Largest page of metrics: a coordinator with series for 10,000 items has some 20 MB.
const METRICS_MAX: u64 = 24 << 20;
const METRICS_TIME: Duration = Duration::from_secs(5);
const COORDINATOR_METRICS_PORT: u16 = 7421;

/// Scrapes the default metrics addresses of this host and the addresses in `--metrics-of`.
pub(crate) async fn metrics(app: &App, args: &SupportBundleArgs, bundle: &mut Bundle) {
    let here = [METRICS_PORT, COORDINATOR_METRICS_PORT].map(|port| (format!("127.0.0.1:{port}"), false));
    let named = args.metrics_of.iter().map(|address| (address.clone(), true));
    let mut found = false;
    for (at, (address, is_named)) in here.into_iter().chain(named).enumerate() {
        match timeout(METRICS_TIME, scrape(&address)).await {
            Ok(Ok(text)) => {
                found = true;
                let name = format!("metrics/{at}.txt");
                bundle.text(&name, &format!("metrics of {address}"), &text);
            }
            Ok(Err(error)) if is_named => bundle.lacks(&format!("metrics of {address}"), &error.to_string()),
            Err(_) if is_named => bundle.lacks(&format!("metrics of {address}"), "no answer in time"),
            _ => {}
        }
    }
    if !found && app.settings.metrics_file.value.is_none() {
        let where_ = format!(
            "nothing answers at 127.0.0.1:{METRICS_PORT} and 127.0.0.1:{COORDINATOR_METRICS_PORT}; name another address with --metrics-of HOST:PORT"
        );
        bundle.lacks("metrics", &where_);
    }
}

/// Fetches one metrics page. Rejects a page without Tresor's metrics, because another program may use the address.
async fn scrape(address: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\nAccept: text/plain\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut bytes = Vec::new();
    stream.take(METRICS_MAX).read_to_end(&mut bytes).await?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
    let is_good = head.split(' ').nth(1) == Some("200");
    if is_good && body.contains("tresor_") {
        return Ok(body.to_owned());
    }
    let line = head.lines().next().unwrap_or_default();
    Err(std::io::Error::other(format!(
        "these are not metrics of tresor: {line:?}"
    )))
}
