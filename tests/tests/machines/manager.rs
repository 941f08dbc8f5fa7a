//! Backups and rollbacks of a VM whose manager has a provider. The test plays the worker with that provider.

use std::sync::{Arc, Mutex};

use tokio_util::task::AbortOnDropHandle;
use tresor_proto::v1::{self, ManagerStep};
use tresor_testkit::wait::Wait;
use tresor_worker::agent::Coordinator;
use tresor_worker::agent::port::{Facts, Life};
use tresor_worker::live::xml::Element;

use super::{PAUSE, SIZE, Story};
use crate::in_process::key;

const LIFE: Life = Life([6; 16]);
const NOVA: &str = "<n:instance xmlns:n='http://openstack.org/xmlns/libvirt/nova/1.1'/>";

fn disk(name: &str) -> v1::ExpectedDisk {
    v1::ExpectedDisk {
        name: name.into(),
        images: vec![format!("/{name}.qcow2")],
        ..Default::default()
    }
}

/// What the manager says of the VM, and how that differs after a backup's instant.
struct Said {
    machine: v1::ManagedMachine,
    after_instant: Option<v1::ManagedMachine>,
    steps: Vec<ManagerStep>,
}

struct Manager {
    client: Arc<dyn Coordinator>,
    said: Arc<Mutex<Said>>,
    _answering: AbortOnDropHandle<()>,
}

async fn answer_questions(client: Arc<dyn Coordinator>, said: Arc<Mutex<Said>>) {
    let mut answer = None;
    loop {
        let request = v1::NextManagerQuestionRequest {
            life: LIFE.0.to_vec().into(),
            provider: "cloud".into(),
            answer: answer.take(),
        };
        let Ok(next) = client.next_manager_question(request).await else {
            return;
        };
        let Some(question) = next.question else { continue };
        let mut said = said.lock().unwrap();
        said.steps.push(question.step());
        let later = said
            .after_instant
            .clone()
            .filter(|_| question.step() == ManagerStep::Describe);
        let user = v1::ManagerUser {
            user: "7".into(),
            name: "ann@shop".into(),
            owner: question.token.split(' ').next().unwrap().into(),
            roles: vec!["member".into()],
            only_reads: question.token.ends_with("reads"),
            expires: (jiff::Timestamp::now() + jiff::SignedDuration::from_mins(10)).to_string(),
        };
        answer = Some(v1::ManagerAnswer {
            id: question.id,
            machine: later.or(Some(said.machine.clone())),
            record: b"{}".to_vec().into(),
            user: Some(user),
            error: None,
        });
    }
}

impl Manager {
    /// A cluster that protects `web`, whose two disks the manager lists.
    async fn start() -> (Story, Self) {
        let story = Story::new(&[("web", &[SIZE; 2])]).await;
        let metadata = Element::new("metadata").holding(Element::parse(NOVA).unwrap());
        story.host.set_metadata("web", metadata).await;
        let membership = story.cluster.join("control").await;
        let client: Arc<dyn Coordinator> =
            Arc::new(membership.client(&story.cluster.path("control"), Vec::new()).unwrap());
        let facts = Facts {
            host: "control".into(),
            permits: 1,
            protocol_level: tresor_proto::protocol_level::CURRENT,
            ..Facts::default()
        };
        client.register(LIFE, &facts).await.unwrap();
        let providers = v1::ReportProvidersRequest {
            life: LIFE.0.to_vec().into(),
            providers: [("cloud".into(), String::new())].into(),
            listing: None,
        };
        client.report_providers(providers).await.unwrap();
        let id = story.host.id("web").to_string();
        let machine = v1::ManagedMachine {
            id: id.clone(),
            domain: id,
            name: "web.shop".into(),
            owner: "shop".into(),
            expected_disks: vec![disk("vda"), disk("vdb")],
            ..Default::default()
        };
        let said = Arc::new(Mutex::new(Said {
            machine,
            after_instant: None,
            steps: Vec::new(),
        }));
        let answering = tokio::spawn(answer_questions(Arc::clone(&client), Arc::clone(&said)));
        let manager = Self {
            client,
            said,
            _answering: AbortOnDropHandle::new(answering),
        };
        manager.report("").await;
        let wait = Wait::begin().every(PAUSE);
        while story.item("web").await.manager.is_empty() {
            wait.tick("the item has no manager").await;
        }
        (story, manager)
    }

    fn change(&self, change: impl FnOnce(&mut Said)) {
        change(&mut self.said.lock().unwrap());
    }

    async fn report(&self, error: &str) {
        let request = v1::ReportManagedRequest {
            life: LIFE.0.to_vec().into(),
            provider: "cloud".into(),
            is_first: true,
            machines: vec![self.said.lock().unwrap().machine.clone()],
            error: error.into(),
            ..Default::default()
        };
        assert!(self.client.report_managed(request).await.unwrap().is_lister);
    }
}

async fn source(story: &Story) -> String {
    let mut conditions = story.item("web").await.conditions.into_iter();
    conditions.find(|condition| condition.kind == "source").unwrap().reason
}

async fn until_source(story: &Story, reason: &str) {
    let wait = Wait::begin().every(PAUSE);
    while source(story).await != reason {
        wait.tick(format!("the source is not {reason}")).await;
    }
}

async fn failure_of(story: &Story, job: v1::Job) -> String {
    let failed = story.cluster.failing(job.id).await;
    let _ = story.try_cancel(job.id).await;
    failed.attempts[0].failure.clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_managers_list_of_disks_decides_also_after_an_outage() {
    let (story, manager) = Manager::start().await;
    story.back_up("web").await;
    assert_eq!(source(&story).await, "source confirmed");
    manager.change(|said| assert_eq!(said.steps, [ManagerStep::HoldForBackup, ManagerStep::Describe]));

    manager.change(|said| said.machine.expected_disks.push(disk("vdc")));
    story.back_up("web").await;
    assert_eq!(source(&story).await, "source incomplete");

    for (disks, verdict) in [(3, "source incomplete"), (2, "source confirmed")] {
        manager.report("Nova does not answer").await;
        let notes = story.point(&story.back_up("web").await).await.notes;
        assert!(notes.concat().contains("has an older record"), "{notes:?}");
        assert_eq!(source(&story).await, "source unchecked");
        manager.change(|said| said.machine.expected_disks.truncate(disks));
        manager.report("").await;
        until_source(&story, verdict).await;
    }
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_gives_way_before_and_after_its_instant() {
    let (story, manager) = Manager::start().await;
    let idle = manager.said.lock().unwrap().machine.clone();
    let busy = v1::ManagedMachine {
        busy: "it is suspending".into(),
        ..idle.clone()
    };
    let attached = v1::ManagedMachine {
        expected_disks: vec![disk("vda")],
        ..idle.clone()
    };
    for (before, after, why) in [
        (&busy, &busy, "it is suspending"),
        (&idle, &busy, "it is suspending"),
        (&idle, &attached, "its disks have changed"),
    ] {
        manager.change(|said| (said.machine, said.after_instant) = (before.clone(), Some(after.clone())));
        let failure = failure_of(&story, story.begin("web").await).await;
        assert!(failure.contains("gives way") && failure.contains(why), "{failure}");
        assert!(story.points("web").await.is_empty() && story.host.is_free("web").await);
    }
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollback_writes_only_while_the_manager_holds_the_vm() {
    let (story, manager) = Manager::start().await;
    story.host.write("web", 1, 0, vec![1; 4096]).await;
    story.back_up("web").await;
    let good = story.host.now("web").await;
    story.host.write("web", 1, 0, vec![2; 4096]).await;
    story.host.power_off("web").await;
    let roll_back = async || {
        let request = story.cluster.ask(v1::StartRestoreRequest {
            idempotency_key: key(),
            point: "web".into(),
            in_place: true,
            ..Default::default()
        });
        story
            .cluster
            .admin
            .clone()
            .start_restore(request)
            .await
            .unwrap()
            .into_inner()
    };

    manager.change(|said| said.machine.busy = "it is starting".into());
    let failure = failure_of(&story, roll_back().await).await;
    assert!(failure.contains("cannot hold it now: it is starting"), "{failure}");

    manager.change(|said| said.machine.busy.clear());
    assert!(story.cluster.done(roll_back().await).await.report.unwrap().rolled_back);
    assert!(story.host.made().await.0.is_empty(), "the VM keeps its definition");
    story
        .assert_has(&story.back_up("web").await, &good, "rolled back")
        .await;
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_managers_user_gets_only_the_items_of_its_tenant_and_a_reader_only_reads() {
    let (story, _manager) = Manager::start().await;
    let sign_in = async |token: &str| {
        let request = v1::FinishSignInRequest {
            manager_token: token.into(),
            ..Default::default()
        };
        story.cluster.admin.clone().finish_sign_in(request).await
    };
    assert_eq!(sign_in("shop").await.unwrap_err().code(), tonic::Code::PermissionDenied);
    let grant = v1::GroupGrant {
        group: "cloud:member".into(),
        role: "restorer".into(),
        scope: Some(v1::Scope {
            labels: [("cloud/project".into(), "(own)".into())].into(),
            ..Default::default()
        }),
    };
    let request = story.cluster.ask(v1::AllowGroupRequest {
        idempotency_key: key(),
        grant: Some(grant),
    });
    story.cluster.admin.clone().allow_group(request).await.unwrap();

    for (token, role, items) in [
        ("shop", "restorer", 1),
        ("shop reads", "read-only", 1),
        ("hr", "restorer", 0),
    ] {
        let made = sign_in(token).await.unwrap().into_inner();
        let lasts = made
            .expires
            .parse::<jiff::Timestamp>()
            .unwrap()
            .duration_since(jiff::Timestamp::now());
        assert!(lasts <= jiff::SignedDuration::from_mins(10));
        let me = story
            .cluster
            .admin
            .clone()
            .who_am_i(with(&made, v1::WhoAmIRequest {}))
            .await;
        let listed = story
            .cluster
            .admin
            .clone()
            .list_items(with(&made, v1::ListItemsRequest::default()))
            .await;
        assert_eq!(
            (
                &*me.unwrap().into_inner().role,
                listed.unwrap().into_inner().items.len()
            ),
            (role, items)
        );
    }
    story.end().await;
}

fn with<T>(token: &v1::NewToken, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    let header = format!("Bearer {}", token.token).parse().unwrap();
    request.metadata_mut().insert("authorization", header);
    request
}
