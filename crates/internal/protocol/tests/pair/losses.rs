//! Losses after all holders of some data are gone: no version claims the lost writes.

use protocol::{Batch, Message, OpenOutcome};
use session::{Incarnation, VersionVector};

use crate::support::Net;

/// Tests rules writer-edition (E4), drop-after-handoff (V9) and report-lost-writes (K3): the author
/// of a lost write uses another edition for later writes. So their versions do not claim the lost
/// one, and the client learns of the loss.
#[test]
fn no_version_claims_a_lost_write() {
    let mut net = Net::agreed(2, 1, 1);
    let key = Net::agreed(3, 0, 0).key_owned_by(&[2, 0, 1]);
    net.create(0, key);
    let old = net.session(0, key).expect("a session").extract(key, &VersionVector::new());
    let seen = net.write(0, key, "lost").version;
    net.settle();
    net.join(2);
    net.settle();
    assert!(!net.holds(0, key) && net.owners(0, key) == [2], "the slot has moved to c");
    let newcomer: Incarnation = net.incarnation(2);
    net.crash(2);
    net.remove(newcomer);
    net.settle();
    // Another process takes the name, so this one has crashed and is not waited for.
    net.join(2);
    net.settle();
    net.crash(2);
    let newcomer = net.view().members.iter().filter_map(|member| member.incarnation).max();
    net.remove(newcomer.expect("the newcomer"));
    net.settle();
    assert!(!net.view().losses.is_empty() && net.node(0).is_authoritative_for(key));
    // An older copy, from before the last write, arrives late.
    net.inject(1, 0, Message::Deltas(Batch { number: 1_000, deltas: vec![old] }));
    let (a, before) = (net.incarnation(0), net.version(0, key));
    let after = net.write(0, key, "new").version;
    assert_eq!(after.get(a), before.get(a), "the version does not claim the lost write");
    assert!(after.iter().any(|(writer, _)| writer != a && writer.process() == a));
    let OpenOutcome::Session { lost, .. } = net.open(0, key, Some(seen.clone())) else {
        panic!("expected a live session")
    };
    assert_eq!(lost.get(a), seen.get(a), "the lost write is reported to the client");
}
