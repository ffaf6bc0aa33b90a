//! What session logs and browsers keep across an upgrade, and no recorded folder has.

use session::{
    HybridTime, Incarnation, SessionKey, Side, SideStanding, Time, TokenKeys, VersionToken,
    reserved,
};

#[test]
fn the_names_of_stored_attributes_never_change() {
    for (name, stored) in [
        (reserved::LABEL, "replica.label"),
        (reserved::NAMESPACE, "replica.namespace"),
        (reserved::EXAMPLE, "replica.example"),
        (reserved::OVERFLOW, "replica.overflow"),
        (reserved::RENEWED, "replica.renewed"),
        (reserved::MADE_FROM, "replica.made-from"),
        (reserved::DEVICE, "replica.device"),
        (reserved::EARLIER_IDS, "replica.earlier-ids"),
        (reserved::RENEWAL_CHECK, "replica.check"),
        (reserved::BROWSER, "replica.browser"),
        (reserved::SIGNED_IN, "replica.signed-in"),
        (reserved::PERSISTENT, "replica.persistent"),
        (reserved::STARTED_BY, "replica.started-by"),
        (reserved::PROLONGS_REFRESH_TOKEN, "replica.prolongs-refresh-token"),
        (reserved::STAMP, "replica.stamp"),
        (reserved::STORE_EXPIRY, "replica.expiry"),
        (reserved::REFRESH_TOKEN, "replica.refresh-token"),
        (reserved::REFRESH_REPEATS, "replica.refresh-repeats"),
        (reserved::EXPIRES_AT, "replica.expires-at"),
        (reserved::RECORD_IDENTITY, "k"),
        (reserved::PORT_NAMESPACE, "resp.16"),
    ] {
        assert_eq!(name, stored);
    }
}

#[test]
fn a_stored_token_with_a_side_is_read_whole() {
    let stored = "AgGjGFxQAAEBASwAIAAAAAAAAAAAAAAAAAAJAAAAAAAAAE1CBSCwdjiG8HU96peHrxPf";
    let version = [(Incarnation(9), HybridTime(77))].into_iter().collect();
    let token = VersionToken { version, may_expire: Time(1_800_000_000_000) };
    let side = Side {
        standing: SideStanding::Minority,
        nodes: 300,
        is_established: true,
        oldest: Incarnation(1 << 53),
        is_lasting: false,
    };
    let keys = TokenKeys::new(vec![vec![1; 32]], b"a").unwrap();
    assert_eq!(keys.verify_with_side(SessionKey([3; 16]), stored), Ok((token, Some(side))));
}

#[test]
fn the_device_of_a_session_that_names_none_never_changes() {
    let key = SessionKey(*b"abcdefghijklmnop");
    assert_eq!(session::AttributeMap::default().device(key), SessionKey(*b"abcdefghijkl\0dev"));
}
