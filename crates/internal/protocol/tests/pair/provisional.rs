//! A read of a key that finds the provisional expiry of a script.
// Tests rule confirm-provisional (Q7).

use protocol::limits::{NEWCOMER_MS, SUSPECT_MS, TICK_MS};
use protocol::{Ack, Commit, KeyRange, Message};
use session::reserved::{EXPIRES_AT, NAMESPACE};
use session::{Edit, SessionKey};

use crate::support::{Net, is_replication, name, set};

const PROVISIONAL_MS: u64 = 3_000;

/// Host 3 has no copy, and asks host 0 first.
const OWNERS: [usize; 3] = [0, 1, 2];

/// All owners have a record with a provisional expiry.
fn with_new_key() -> (Net, SessionKey) {
    let (mut net, key) = Net::owned_by(4, 3, &OWNERS);
    net.run_ms(NEWCOMER_MS);
    let expiry = net.now.plus(PROVISIONAL_MS).0.to_be_bytes();
    let marked = [&expiry[..], b"?", &expiry].concat();
    let edits = vec![set(NAMESPACE, "shop"), Edit::SetRegister(name(EXPIRES_AT), marked.into())];
    let creation = net.creation(2, key, edits);
    net.commit(2, Commit { level: Ack::All, ..creation });
    (net, key)
}

/// Host 2 removes the expiry, and the other owners learn of that only if they ask.
fn finish_script(net: &mut Net, key: SessionKey) {
    net.lose_replication_from(2);
    let never = Edit::SetRegister(name(EXPIRES_AT), u64::MAX.to_be_bytes().as_slice().into());
    let commit = net.edits(2, key, vec![never]);
    net.commit(2, Commit { level: Ack::All, ..commit });
}

/// `None` if the read fails.
fn finds_expired(net: &mut Net, host: usize, key: SessionKey) -> Option<bool> {
    let page =
        net.read_range(host, KeyRange { first: key, last: key, namespace: "shop".into() })?;
    let expiry = page.sessions[0].1.attributes.register(EXPIRES_AT).and_then(<[u8]>::last_chunk);
    Some(u64::from_be_bytes(*expiry.expect("an expiry")) <= net.now.0)
}

#[test]
fn every_node_finds_the_expiry_that_one_owner_has() {
    for reader in 0..4 {
        let (mut net, key) = with_new_key();
        finish_script(&mut net, key);
        net.run_ms(PROVISIONAL_MS);
        assert_eq!(finds_expired(&mut net, reader, key), Some(false), "host {reader}");
    }
}

#[test]
fn a_read_before_the_expiry_asks_no_further_owner() {
    let (mut net, key) = with_new_key();
    for (reader, fetches) in [(0, 0), (3, 1)] {
        net.log.clear();
        assert_eq!(finds_expired(&mut net, reader, key), Some(false));
        assert_eq!(net.count(|it| matches!(it.message, Message::FetchRange { .. })), fetches);
    }
}

#[test]
fn the_replacing_expiry_ends_the_wait_for_a_silent_owner() {
    let (mut net, key) = with_new_key();
    finish_script(&mut net, key);
    net.run_ms(PROVISIONAL_MS);
    net.crash(1);
    let began = net.now;
    assert_eq!(finds_expired(&mut net, 0, key), Some(false));
    assert!(net.now.since(began) <= 2 * TICK_MS);
}

#[test]
fn the_key_of_a_crashed_script_expires_once_its_node_is_suspected() {
    for reader in [0, 3] {
        let (mut net, key) = with_new_key();
        net.crash(2);
        net.run_ms(PROVISIONAL_MS.max(SUSPECT_MS));
        let began = net.now;
        assert_eq!(finds_expired(&mut net, reader, key), Some(true));
        assert!(net.now.since(began) <= TICK_MS);
    }
}

#[test]
fn a_read_fails_while_a_reachable_owner_does_not_answer() {
    let (mut net, key) = with_new_key();
    finish_script(&mut net, key);
    net.run_ms(PROVISIONAL_MS);
    let writer = net.incarnation(2);
    net.lose(move |envelope| envelope.to == writer || is_replication(envelope));
    assert_eq!(finds_expired(&mut net, 0, key), None);
}
