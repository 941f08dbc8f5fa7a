//! Links a member to the lab of another worker.

use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};
use tresor_proto::v1::labs_client::LabsClient;
use tresor_proto::v1::{LabMessage, LabTicket, lab_message::Body, labs_server};
use tresor_worker_lease::revoked::{Revoked, refused};

use super::{Labs, Link, QUEUE, message};

/// How long a caller has to send its ticket.
const TICKET_MAX: Duration = Duration::from_secs(30);

pub(crate) async fn attach(worker: Channel, ticket: LabTicket) -> Result<Link, String> {
    let ((to_lab, outgoing), (incoming, from_lab)) = (mpsc::channel(QUEUE), mpsc::channel(QUEUE));
    let outgoing = stream::iter([Body::Ticket(ticket)]).chain(ReceiverStream::new(outgoing));
    let answer = LabsClient::new(worker)
        .attach(outgoing.map(|body| message(0, body)))
        .await;
    tokio::spawn(forward(
        answer.map_err(|status| status.message().to_owned())?.into_inner(),
        incoming,
    ));
    Ok(Link { to_lab, from_lab })
}

async fn forward(mut from: Streaming<LabMessage>, to: mpsc::Sender<Body>) {
    let forwarding = async {
        while let Ok(Some(LabMessage { body: Some(body), .. })) = from.message().await
            && to.send(body).await.is_ok()
        {}
    };
    tokio::select! {
        () = forwarding => {}
        () = to.closed() => {}
    }
}

#[tonic::async_trait]
impl labs_server::Labs for Labs {
    type AttachStream = BoxStream<'static, Result<LabMessage, Status>>;

    async fn attach(&self, request: Request<Streaming<LabMessage>>) -> Result<Response<Self::AttachStream>, Status> {
        // The listener refuses removed workers, and they get no lease with a ticket.
        let mut incoming = Revoked::default().check(request)?;
        let first = tokio::time::timeout(TICKET_MAX, incoming.message())
            .await
            .unwrap_or(Ok(None))?;
        let Some(Body::Ticket(ticket)) = first.and_then(|first| first.body) else {
            return Err(refused("invalid", "the first message must be a ticket"));
        };
        let link = Self::attach(self, &ticket).map_err(|why| refused("missing", why))?;
        tokio::spawn(forward(incoming, link.to_lab));
        Ok(Response::new(
            ReceiverStream::new(link.from_lab)
                .map(|body| message(0, body))
                .map(Ok)
                .boxed(),
        ))
    }
}
