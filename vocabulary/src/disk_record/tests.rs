use super::*;

/// `TARGET IMAGE[,BACKING] [SERIAL]`. An image in `/shared` is unreadable.
fn disks(texts: &[&str]) -> Vec<RecordedDisk> {
    let disk = |text: &&str| {
        let words = Vec::from_iter(text.split(' '));
        let mut images = words[1].split(',').map(str::to_owned);
        RecordedDisk {
            target: words[0].to_owned(),
            serial: words.get(2).copied().unwrap_or_default().to_owned(),
            image: images.next().unwrap(),
            below: images.collect(),
            is_unreadable: words[1].starts_with("/shared"),
            ..RecordedDisk::default()
        }
    };
    ["vda /vm/root"].iter().chain(texts).map(disk).collect()
}

fn patterns(texts: &[&str]) -> Vec<DiskPattern> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

fn next(parent: &DiskRecord, now: &[&str], texts: &[&str]) -> DiskRecord {
    parent.next(disks(now), &patterns(texts)).unwrap()
}

fn first(now: &[&str], texts: &[&str]) -> DiskRecord {
    next(&DiskRecord::default(), now, texts)
}

#[test]
fn a_data_disk_that_takes_the_name_of_an_excluded_one_is_backed_up_until_a_person_names_it() {
    for (before, after, pattern) in [
        (&["vdb /scratch", "vdc /data"][..], "vdb /data", "vdb"),
        (&["vdb /scratch S", "vdc /data D"], "vdb /scratch D", "vdb"),
        (&["vdb /scratch"], "vdb /new", "vdb"),
        (&["vdb /data"], "vdb /scratch/overlay,/data", "path:/scratch/*"),
        (&["vdb /data"], "vdb /scratch/copy", "path:/scratch/*"),
        (&["vdb /data"], "vdc /scratch/copy", "path:/scratch/*"),
    ] {
        let parent = first(before, &[pattern]);
        let swapped = next(&parent, &[after], &[pattern]);
        assert_eq!(swapped.disks[1].consent, Consent::Unconfirmed, "{after}");
        assert!(swapped.changes_since(&parent).concat().contains("is backed up"));
        let again = next(&swapped, &[after], &[pattern]);
        assert_eq!(again.excluded(), [""; 0], "{after}");

        let exact = again.disks[1].exact_patterns().next().unwrap().to_string();
        let confirmed = next(&again, &[after], &[pattern, &exact]);
        assert_eq!(confirmed.excluded().len(), 1, "{after}");
        assert_eq!(next(&confirmed, &[after], &[pattern]).excluded().len(), 1, "{after}");
    }
}

#[test]
fn a_new_pattern_takes_only_the_disk_that_had_its_name() {
    let parent = first(&["vdb /scratch", "vdc /data"], &[]);
    assert_eq!(
        next(&parent, &["vdb /scratch", "vdc /data"], &["vdb"]).excluded(),
        ["vdb"]
    );
    assert_eq!(next(&parent, &["vdb /data"], &["vdb"]).excluded(), [""; 0]);
    let added = ["vdb /scratch", "vdc /data", "vdd /swap"];
    assert_eq!(next(&parent, &added, &["vdd"]).excluded(), ["vdd"]);
}

#[test]
fn an_excluded_disk_stays_excluded_through_snapshots_copies_and_a_round_trip() {
    for steps in [
        &["vdb /over,/a/scratch", "vdb /a/scratch"][..],
        &["vdb /other/pool/scratch.qcow2"],
        &["vdb /b/empty-1.qcow2", "vdb /c/empty-2.qcow2", "vdb /a/scratch"],
    ] {
        let mut record = first(&["vdb /a/scratch"], &["vdb"]);
        for step in steps {
            record = next(&record, &[step], &["vdb"]);
            assert_eq!(record.excluded(), ["vdb"], "{step}");
        }
    }
    let numbered = first(&["vdb /a/scratch S"], &["vdb"]);
    assert_eq!(next(&numbered, &["vdb /any S"], &["vdb"]).excluded(), ["vdb"]);
}

#[test]
fn a_pattern_for_a_kind_of_disk_takes_a_new_one_and_says_so() {
    let parent = first(&[], &["serial:SCRATCH*"]);
    assert_eq!(parent.unused_patterns().len(), 1);
    let record = next(&parent, &["vdb /new SCRATCH1"], &["serial:SCRATCH*"]);
    assert_eq!(
        record.changes_since(&parent),
        ["a pattern now excludes disk vdb (/new)"]
    );
}

#[test]
fn a_rescued_server_names_the_volume_that_has_gone() {
    let parent = first(&["vdb rbd:volumes/data V"], &[]);
    let mut rescued = disks(&["vdb /vm/root"]);
    rescued[0].image = String::from("/vm/rescue");
    let record = parent.next(rescued, &[]).unwrap();
    assert_eq!(
        record.changes_since(&parent),
        ["the VM no longer has disk vdb (rbd:volumes/data) of the last point"]
    );
    assert!(record.is_needed() && !parent.is_needed());
}

#[test]
fn the_consent_for_a_shared_disk_survives_its_absence() {
    for (consent, texts) in [(Consent::Implied, &[][..]), (Consent::Given, &["vdb"])] {
        let mut record = first(&["vdb /shared/quorum"], texts);
        record.disks[1].consent = consent;
        let away = next(&record, &[], texts);
        assert_eq!(away.gone, []);
        assert_eq!(next(&away, &["vdb /shared/quorum"], texts).disks[1].consent, consent);
        assert_ne!(next(&away, &["vdb /shared/other"], texts).disks[1].consent, consent);
    }
}

#[test]
fn a_plan_need_not_accept_a_confirmation_or_a_shared_disk() {
    let texts = ["vdb", "path:/scratch", "vdc", "path:/swap", "vdz"];
    let record = first(&["vdb /scratch", "vdc /shared/quorum", "vdd /swap"], &texts);
    let all = patterns(&texts);
    let needed = Vec::from_iter(all.iter().map(|pattern| record.needs_acceptance(pattern, &all)));
    assert_eq!(needed, [true, false, false, true, true]);
}

#[test]
fn one_disk_must_stay() {
    let all = DiskRecord::default().next(disks(&["vdb /shared/quorum"]), &patterns(&["vda"]));
    assert_eq!(all, Err(AllExcluded));
}

#[test]
fn a_volume_that_the_manager_does_not_list_is_found_and_its_own_disks_are_not() {
    let mut record = first(&["vda /vm/disk", "vdb /vm/disk.swap", "vdc /dev/sdx"], &[]);
    record.disks[2].serial = String::from("volume-7");
    let expected = |serial: &str| ExpectedDisk {
        serial: serial.to_owned(),
        ..ExpectedDisk::default()
    };
    assert_eq!(record.unexpected_volume(&[expected("volume-7")]), None);
    assert_eq!(
        record.unexpected_volume(&[expected("volume-8")]),
        Some(&record.disks[2])
    );
}
