use super::*;

fn names(list: &v1::ListItemsResponse) -> Vec<&str> {
    let specs = list.items.iter().filter_map(|item| item.spec.as_ref());
    specs.map(|spec| spec.name.as_str()).collect()
}

fn counting(text: &str) -> v1::ListItemsRequest {
    v1::ListItemsRequest {
        text: text.to_owned(),
        order: String::from("state"),
        count: true,
        ..v1::ListItemsRequest::default()
    }
}

#[tokio::test]
async fn a_search_answers_a_page_of_what_was_found_with_counts_of_all() {
    let mut cluster = Cluster::start();
    let worker = cluster.worker;
    for name in ["web-1", "web-2", "web-3", "mail"] {
        let item = cluster.node.protects(name, MAIN, None);
        cluster.node.makes_point(item, MAIN, worker);
    }
    let second = v1::ListItemsRequest {
        skip: 1,
        page_size: 1,
        details: true,
        ..counting("WEB")
    };
    let page = call!(cluster, list_items, second.clone()).unwrap();
    assert_eq!((names(&page), page.found), (vec!["web-2"], 3));
    assert_eq!(page.counts.unwrap().no_schedule, 3);
    assert_eq!(
        (page.items[0].days.as_str(), page.items[0].bytes),
        (".............1", Some(100))
    );
    let next = v1::ListItemsRequest {
        page_token: page.next_page_token,
        ..second
    };
    let page = call!(cluster, list_items, next).unwrap();
    assert_eq!((names(&page), page.next_page_token.as_str()), (vec!["web-3"], ""));

    for (odd, field) in [
        (
            v1::ListItemsRequest {
                order: String::from("colour"),
                ..counting("")
            },
            "order",
        ),
        (
            v1::ListItemsRequest {
                state: String::from("fine"),
                ..counting("")
            },
            "state",
        ),
        (counting(&"x".repeat(600)), "text"),
    ] {
        refused_for(call!(cluster, list_items, odd), field);
    }
}

#[tokio::test]
async fn a_search_knows_every_change_of_a_person_and_others_after_two_seconds() {
    let mut cluster = Cluster::start();
    cluster.node.protects("web", MAIN, None);
    assert_eq!(call!(cluster, list_items, counting("")).unwrap().found, 1);
    cluster.node.protects("db", MAIN, None);
    assert_eq!(call!(cluster, list_items, counting("")).unwrap().found, 1);
    cluster.node.advance(2000);
    assert_eq!(call!(cluster, list_items, counting("")).unwrap().found, 2);
    let gone = v1::UnprotectItemRequest {
        idempotency_key: key(1),
        name: String::from("db"),
        ..v1::UnprotectItemRequest::default()
    };
    call!(cluster, unprotect_item, gone).unwrap();
    assert_eq!(call!(cluster, list_items, counting("")).unwrap().found, 1);
}

#[tokio::test]
async fn jobs_are_found_by_words_and_counted() {
    let mut cluster = Cluster::start();
    let worker = cluster.worker;
    let (web, mail) = (
        cluster.node.protects("web", MAIN, None),
        cluster.node.protects("mail", MAIN, None),
    );
    cluster.node.makes_point(web, MAIN, worker);
    let open = cluster.node.queues(mail, MAIN);
    let failed = cluster.node.queues(web, MAIN);
    cluster
        .node
        .ends_badly(failed, worker, tresor_vocabulary::failure::Kind::Invalid, "no disk");
    let list = v1::ListJobsRequest {
        text: String::from("Mail backup"),
        count: true,
        ..v1::ListJobsRequest::default()
    };
    let page = call!(cluster, list_jobs, list.clone()).unwrap();
    assert_eq!(page.jobs.iter().map(|job| job.id).collect::<Vec<_>>(), [open.0]);
    assert_eq!((page.running, page.queued, page.failed), (0, 1, 1));
    let claims = v1::ListJobsRequest {
        text: String::from("w1"),
        kind: String::from("claim"),
        ..list
    };
    assert_eq!(call!(cluster, list_jobs, claims).unwrap().jobs.len(), 1);
}
