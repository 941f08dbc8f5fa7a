//! What QEMU records of changes: by whom it is believed, and until when.

use tresor_proto::v1;
use tresor_tests::machine::Trouble;
use tresor_tests::random::Random;
use tresor_worker::live::Bitmaps;

use super::{SIZE, Story, read, write};
use crate::in_process::key;

/// Places of a disk that are looked at, as long as a page.
const PAGE: usize = 4096;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_machine_that_is_off_keeps_its_record_of_changes() {
    let story = Story::with(Bitmaps::Images, &[("web", &[SIZE])]).await;
    let host = &story.host;
    let random = &mut Random::seeded(6);
    write(host, "web", &[SIZE], random).await;
    story.back_up("web").await;
    for round in 0..2 {
        write(host, "web", &[SIZE], random).await;
        host.power_off("web").await;
        for again in 0..2 {
            let made = story.back_up("web").await;
            assert_eq!(
                read(&made),
                ["changes"],
                "round {round}, backup {again} while it is off"
            );
            story.assert_has(&made, &host.now("web").await, "off").await;
        }
        host.start("web").await;
        write(host, "web", &[SIZE], random).await;
        let made = story.back_up("web").await;
        assert_eq!(read(&made), ["changes"], "round {round}, on again");
        story.assert_has(&made, &host.moment("web").await, "on again").await;
    }
    story.until_one_mark("web").await;
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_between_any_two_steps_of_a_backup_is_in_this_point_or_in_the_next() {
    const SEGMENTS: usize = 32;
    const SEGMENT: usize = tresor_storage::bounds::SEGMENT as usize;
    let story = Story::unprotected(Bitmaps::Memory, &[("web", &[SEGMENTS * SEGMENT])]).await;
    let unheld = v1::MachineSpec {
        freeze: String::from("none"),
        ..Default::default()
    };
    story.protect_as("web", unheld).await;
    let host = &story.host;
    // Every backup reads the last data of a disk, whatever the bitmap says.
    host.write("web", 0, SEGMENTS * SEGMENT - PAGE, vec![7; PAGE]).await;
    host.trouble("web", Trouble::WritesBetween { next: 1 }).await;
    story.back_up("web").await;
    let made = story.back_up("web").await;
    assert_eq!(read(&made), ["changes"]);
    story.assert_has(&made, &host.moment("web").await, "second").await;

    // A bitmap in memory ends with its QEMU, and leaves nothing in the image.
    story.until_one_mark("web").await;
    host.calm("web").await;
    host.power_off("web").await;
    host.start("web").await;
    assert!(host.bitmaps("web").await.is_empty());
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_copy_of_an_image_that_was_put_back_is_backed_up_as_it_is() {
    let story = Story::with(Bitmaps::Images, &[("web", &[SIZE])]).await;
    let host = &story.host;
    let random = &mut Random::seeded(7);
    story.back_up("web").await;
    write(host, "web", &[SIZE], random).await;
    host.power_off("web").await;
    let copy = host.copy("web", 0).await;
    host.start("web").await;
    write(host, "web", &[SIZE], random).await;
    host.power_off("web").await;
    story.back_up("web").await;
    // The record of the copy says nothing of the second write, which the last point has.
    host.put_back("web", 0, &copy).await;
    host.start("web").await;
    let made = story.back_up("web").await;
    assert_eq!(read(&made), ["changes"]);
    story.assert_has(&made, &host.moment("web").await, "put back").await;
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_broken_record_is_removed() {
    let story = Story::with(Bitmaps::Images, &[("web", &[SIZE])]).await;
    let host = &story.host;
    story.back_up("web").await;
    // It is written once, and then the host fails.
    host.power_off("web").await;
    host.start("web").await;
    host.kill("web").await;
    host.start("web").await;
    assert_eq!(host.bitmaps("web").await.len(), 1);
    let made = story.back_up("web").await;
    assert_eq!(read(&made), ["the dirty bitmap is missing or broken"]);
    story.until_one_mark("web").await;
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_useless_record_is_removed() {
    let story = Story::with(Bitmaps::Images, &[("web", &[SIZE])]).await;
    let host = &story.host;
    story.back_up("web").await;
    host.trouble("web", Trouble::KeepsBitmaps).await;
    story.back_up("web").await;
    // Its images keep both records.
    host.power_off("web").await;
    host.start("web").await;
    host.calm("web").await;
    let made = story.back_up("web").await;
    assert_eq!(read(&made), ["changes"]);
    story.until_one_mark("web").await;
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_of_changes_that_was_wrong_is_found_and_trusted_no_more() {
    let every_second = v1::MachineSpec {
        read_all_every: 2,
        ..Default::default()
    };
    let story = Story::unprotected(Bitmaps::Images, &[("web", &[SIZE])]).await;
    story.protect_as("web", every_second.clone()).await;
    let host = &story.host;
    let page = Random::seeded(8).bytes(PAGE);
    host.write("web", 0, 0, page.clone()).await;
    // Every backup reads the last two segments with data, so the wrong record is of the first.
    host.write("web", 0, SIZE / 2, vec![7; PAGE]).await;
    host.write("web", 0, SIZE - PAGE, vec![7; PAGE]).await;
    story.back_up("web").await;

    // Somebody changes the image without QEMU, which cannot record that.
    host.power_off("web").await;
    let mut image = host.copy("web", 0).await;
    let at = image.chunks(PAGE).position(|part| *part == page[..]).unwrap() * PAGE;
    image[at] ^= 1;
    host.put_back("web", 0, &image).await;
    host.start("web").await;
    let deceived = story.back_up("web").await;
    assert_eq!(read(&deceived), ["changes"]);
    let back = story.restore(&deceived.point, "vda").await;
    assert!(back[..PAGE] == page[..], "nobody can know it yet");

    let found = story.back_up("web").await;
    assert_eq!(read(&found), ["it is time to check the dirty bitmap"]);
    story.assert_has(&found, &host.moment("web").await, "checked").await;
    assert_ne!(story.item("web").await.distrusted_since, "");
    let distrusted = story.back_up("web").await;
    assert_eq!(read(&distrusted), ["the dirty bitmap was wrong before"]);

    // A person who protects the machine again trusts the record again, after another check.
    let item = story.protect_as("web", every_second).await;
    assert_eq!(item.distrusted_since, "");
    let checked = story.back_up("web").await;
    assert_eq!(read(&checked), ["it is time to check the dirty bitmap"]);
    assert_eq!(read(&story.back_up("web").await), ["changes"]);
    assert_eq!(story.item("web").await.distrusted_since, "");
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_lost_its_end_is_read_in_full_although_qemu_says_that_it_has_data_there() {
    let story = Story::with(Bitmaps::Images, &[("web", &[SIZE])]).await;
    let host = &story.host;
    let page = Random::seeded(9).bytes(PAGE);
    for offset in [SIZE / 2, SIZE - PAGE] {
        host.write("web", 0, offset, page.clone()).await;
    }
    story.back_up("web").await;
    host.power_off("web").await;
    let mut image = host.copy("web", 0).await;
    image
        .chunks_mut(PAGE)
        .filter(|part| **part == page[..])
        .for_each(|part| part.fill(0));
    host.put_back("web", 0, &image).await;
    host.start("web").await;
    let made = story.back_up("web").await;
    story
        .assert_has(&made, &host.moment("web").await, "without its end")
        .await;
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_an_item_that_names_its_disks_becomes_a_machine_and_keeps_what_it_has() {
    let story = Story::unprotected(Bitmaps::Images, &[("web", &[SIZE])]).await;
    let host = &story.host;
    let random = &mut Random::seeded(10);
    for _ in 0..3 {
        write(host, "web", &[SIZE], random).await;
    }
    host.power_off("web").await;
    let spec = v1::PolicySpec {
        name: String::from("nightly"),
        schedule: String::from("daily 02:00"),
        retention: String::from("last 10"),
        ..Default::default()
    };
    story.make_policy(spec).await;
    let image = host.config().folders.with_file_name("web").join("vda.qcow2");
    let spec = v1::ItemSpec {
        name: String::from("web"),
        vault: String::from("main"),
        policy: String::from("nightly"),
        host: String::from("w1"),
        disks: vec![v1::AdminDisk {
            // The guest has another name for it.
            name: String::from("root"),
            path: image.display().to_string(),
            format: String::new(),
        }],
        ..Default::default()
    };
    let request = story.cluster.ask(v1::ProtectItemRequest {
        idempotency_key: key(),
        spec: Some(spec),
        ..Default::default()
    });
    story.cluster.admin.clone().protect_item(request).await.unwrap();
    story.back_up("web").await;

    host.start("web").await;
    let item = story.protect("web").await;
    assert_eq!((item.points, item.spec.unwrap().policy.as_str()), (1, "nightly"));
    let made = story.back_up("web").await;
    assert_ne!(read(&made), ["changes"], "the first point has no record of them");
    // All of the disk is compared with its predecessor, which the path leads to. So the index is asked nothing.
    assert_eq!(made.counts.unwrap().lookups, 0);
    story.assert_has(&made, &host.moment("web").await, "as a machine").await;
    write(host, "web", &[SIZE], random).await;
    let made = story.back_up("web").await;
    assert_eq!(read(&made), ["changes"]);
    story
        .assert_has(&made, &host.moment("web").await, "by its changes")
        .await;
    assert_eq!(story.item("web").await.points, 3);
    story.end().await;
}
