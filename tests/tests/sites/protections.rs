//! A failover keeps the vault's protections, and a key rotation at the primary does not prevent it.

use tresor_proto::v1;

use super::site::{Site, VM};
use super::world::{A, B, World};
use crate::in_process::key;

pub(super) async fn change_keys(site: &Site, action: &str) {
    let change = Some(v1::SlotChange {
        action: action.into(),
        slot: "cluster".into(),
        ..Default::default()
    });
    let job = call!(
        site,
        change_key_slot,
        ChangeKeySlotRequest {
            idempotency_key: key(),
            vault: "main".into(),
            change
        }
    );
    site.cluster.done(job.unwrap()).await;
}

pub(super) async fn give_standby_its_slot(a: &Site, b: &Site) {
    let has_warning = async || {
        a.plan()
            .await
            .warnings
            .iter()
            .any(|warning| warning.contains("no key slot of its own"))
    };
    assert!(has_warning().await);
    change_keys(a, "check").await;
    let exported = call!(
        a,
        export_vault_key,
        ExportVaultKeyRequest {
            vault: "main".into(),
            own_slot: true
        }
    )
    .unwrap();
    a.cluster.done(exported.job.unwrap()).await;
    let has_revision = async |_: &v1::RecoveryPlan| {
        a.vault()
            .await
            .stores
            .iter()
            .all(|store| store.old_keys_since.is_empty())
    };
    a.until("both stores have the slot", has_revision).await;
    let key_file = exported.text.into();
    call!(
        b,
        import_key,
        ImportKeyRequest {
            idempotency_key: key(),
            vault: "main".into(),
            key_file
        }
    )
    .unwrap();
    assert!(!has_warning().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_after_a_key_rotation_keeps_holds_the_quota_and_the_two_person_rule() {
    let mut world = World::paired(false).await;
    let [a, b] = &world.sites;
    Box::pin(give_standby_its_slot(a, b)).await;
    change_keys(a, "rotate").await;
    let [spare, held] = [0, 1].map(|at| async move { a.points().await.remove(at).id });
    let (spare, held) = (spare.await, held.await);
    call!(
        a,
        set_quota,
        SetQuotaRequest {
            idempotency_key: key(),
            vault: "main".into(),
            bytes: 1 << 30
        }
    )
    .unwrap();
    call!(
        a,
        hold_point,
        HoldPointRequest {
            idempotency_key: key(),
            name: held.clone(),
            reason: "case 17".into()
        }
    )
    .unwrap();
    call!(
        a,
        require_approval,
        RequireApprovalRequest {
            idempotency_key: key(),
            delay: "7d".into()
        }
    )
    .unwrap();

    world.replicate(A).await;
    let b = &world.sites[B];
    let has_rule =
        async |plan: &v1::RecoveryPlan| plan.warnings.iter().any(|warning| warning.contains("two-person rule"));
    b.until("it has inherited the rule", has_rule).await;
    world.cut();
    world.fail_over(B).await.unwrap();

    let removed = call!(
        b,
        remove_point,
        RemovePointRequest {
            idempotency_key: key(),
            name: spare,
            forget: true
        }
    );
    assert!(removed.unwrap_err().message().contains("needs an approval"));
    assert_eq!(
        call!(b, get_point, GetPointRequest { name: held }).unwrap().held,
        "case 17"
    );
    assert_eq!(b.vault().await.quota, 1 << 30);
    // The new primary needs more hosts at once.
    b.cluster.join_token().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_asks_for_another_target_of_the_backup_copies() {
    let mut world = World::paired(false).await;
    let a = &world.sites[A];
    let url = format!("file://{}", a.cluster.path("far").display());
    a.cluster
        .done(
            call!(
                a,
                create_vault,
                CreateVaultRequest {
                    idempotency_key: key(),
                    name: "far".into(),
                    url
                }
            )
            .unwrap(),
        )
        .await;
    let copies = Some(v1::BackupCopies {
        vault: "far".into(),
        retention: "yearly 7".into(),
    });
    let spec = Some(v1::PolicySpec {
        name: "gold".into(),
        copies,
        ..Default::default()
    });
    call!(
        a,
        create_policy,
        CreatePolicyRequest {
            idempotency_key: key(),
            spec
        }
    )
    .unwrap();
    let (spec, update_mask) = (
        Some(v1::ItemSpec {
            policy: "gold".into(),
            ..Default::default()
        }),
        vec!["policy".into()],
    );
    call!(
        a,
        update_item,
        UpdateItemRequest {
            idempotency_key: key(),
            name: VM.into(),
            spec,
            update_mask
        }
    )
    .unwrap();
    world.replicate(A).await;
    world.move_to(B).await.unwrap();

    let item = call!(world.sites[B], get_item, GetItemRequest { name: VM.into() }).unwrap();
    let condition = item
        .conditions
        .iter()
        .find(|condition| condition.kind == "backup copy")
        .unwrap();
    assert!(
        condition.state == "false" && condition.cure.contains("policy edit gold --copy-to"),
        "{condition:?}"
    );
}
