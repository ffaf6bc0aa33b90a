//! Programs and dashboards that use names from earlier releases keep working.
#![expect(deprecated, reason = "these names are what is tested")]

use std::any::TypeId;

#[test]
fn former_type_names_are_the_same_types() {
    assert_eq!(TypeId::of::<replica::User>(), TypeId::of::<replica::UserName>());
    assert_eq!(TypeId::of::<replica::Name>(), TypeId::of::<replica::AttributeName>());
    assert_eq!(TypeId::of::<replica::Kind>(), TypeId::of::<replica::AttributeKind>());
    assert_eq!(TypeId::of::<replica::Report>(), TypeId::of::<replica::AckReport>());
}

#[tokio::test]
async fn the_status_has_renamed_fields_under_both_names() {
    let [node, _peer] = replica::testing::cluster().await.unwrap();
    let status = node.status().to_json();
    for (former, current) in [
        ("/inc", "/incarnation"),
        ("/members/1/inc", "/members/1/incarnation"),
        ("/peers/0/inc", "/peers/0/incarnation"),
        ("/raft_trouble", "/raft_problem"),
        ("/counters/tombs_pushed", "/counters/tombstones_sent_back"),
        ("/counters/loads", "/counters/fetches"),
        ("/meters/letters_dropped", "/meters/messages_dropped"),
        ("/meters/charts_refused", "/meters/cluster_snapshots_refused"),
    ] {
        assert!(status.pointer(current).is_some(), "no {current}");
        assert_eq!(status.pointer(former), status.pointer(current), "{former}");
    }
}
