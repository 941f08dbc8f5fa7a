//! The worker's end of a lab. It multiplexes the members onto the socket of the lab's process.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, Weak};

use tokio::io::BufReader;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tresor_proto::drill::Check;
use tresor_proto::v1::{LabCheck, LabMessage, LabTicket, lab_message::Body};
use tresor_worker_host::blocking::lock;
use tresor_worker_hypervisor::live::hooks;

use super::{Link, QUEUE, message, read_message, reply, write_all};
use crate::DrillConfig;

type Members = Mutex<BTreeMap<u32, mpsc::Sender<Body>>>;

/// A running lab. It ends when this value is dropped.
pub(crate) struct Hub {
    /// Hashes compare in constant time.
    secret: blake3::Hash,
    hooks: PathBuf,
    to_lab: mpsc::Sender<LabMessage>,
    /// The task owns the members' queues, so they close when the lab ends.
    members: Weak<Members>,
    next: AtomicU32,
    _task: AbortOnDropHandle<()>,
}

/// A worker's labs, by the jobs that own them.
#[derive(Clone, Default)]
pub struct Labs(Arc<Mutex<BTreeMap<u64, Weak<Hub>>>>);

impl Labs {
    pub(crate) async fn start(&self, config: &DrillConfig, ticket: &LabTicket) -> io::Result<Arc<Hub>> {
        let (reader, writer) = config.labs.start().await?.into_split();
        let (to_lab, queue) = mpsc::channel(QUEUE);
        let members = Arc::new(Members::default());
        let weak = Arc::downgrade(&members);
        let reading = async move {
            let mut reader = BufReader::new(reader);
            while let Ok(LabMessage {
                member,
                body: Some(body),
            }) = read_message(&mut reader).await
            {
                deliver(&members, member, body);
            }
        };
        let task = async move {
            // A lab that has closed its input may still have sent its reason.
            let _writing = AbortOnDropHandle::new(tokio::spawn(write_all(writer, queue)));
            reading.await;
        };
        let hub = Arc::new(Hub {
            secret: blake3::hash(&ticket.secret),
            hooks: config.hooks.clone(),
            to_lab,
            members: weak,
            next: AtomicU32::default(),
            _task: AbortOnDropHandle::new(tokio::spawn(task)),
        });
        let mut labs = lock(&self.0);
        labs.retain(|_, hub| hub.strong_count() > 0);
        labs.insert(ticket.job, Arc::downgrade(&hub));
        Ok(hub)
    }

    pub(crate) fn attach(&self, ticket: &LabTicket) -> Result<Link, String> {
        let hub = lock(&self.0).get(&ticket.job).and_then(Weak::upgrade);
        let hub = hub.filter(|hub| hub.secret == blake3::hash(&ticket.secret));
        hub.and_then(|hub| hub.attach())
            .ok_or_else(|| String::from("the lab does not run"))
    }
}

impl Hub {
    fn attach(&self) -> Option<Link> {
        let member = self.next.fetch_add(1, Ordering::Relaxed);
        let ((to_member, from_lab), (to_lab, mut from_member)) = (mpsc::channel(QUEUE), mpsc::channel(QUEUE));
        lock(&*self.members.upgrade()?).insert(member, to_member);
        let (lab, members, hooks) = (self.to_lab.clone(), self.members.clone(), self.hooks.clone());
        tokio::spawn(async move {
            while let Some(mut body) = from_member.recv().await {
                if let Body::Check(check) = &mut body
                    && let Err(why) = resolve(&hooks, check)
                {
                    deliver(&*members.upgrade()?, member, reply(Err(why)));
                } else {
                    lab.send(message(member, body)).await.ok()?;
                }
            }
            lock(&*members.upgrade()?).remove(&member);
            lab.send(LabMessage { member, body: None }).await.ok()
        });
        Some(Link { to_lab, from_lab })
    }
}

/// ◆ The lab's own host turns a hook's name into a program. The lab cannot, because its user namespace hides who owns a file.
fn resolve(folder: &Path, check: &mut LabCheck) -> Result<(), String> {
    if let Check::Hook(name) = check.check.parse()? {
        check.program = hooks::program(folder, &name)?.to_string_lossy().into_owned();
    }
    Ok(())
}

/// A member has one request at a time, so frames leave one place for its reply.
fn deliver(members: &Members, member: u32, body: Body) {
    if let Some(queue) = lock(members).get(&member)
        && (queue.capacity() > 1 || !matches!(body, Body::Frame(_)))
    {
        let _ = queue.try_send(body);
    }
}
