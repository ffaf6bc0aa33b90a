//! What named keys need: range reads, sole sessions, and tombstones that end with an expiry.

use protocol::limits::{
    EXPIRED_KEPT_MS, RANGE_PAGE_BYTES_MAX, RANGE_PAGE_SESSIONS_MAX, STALLED_MS, TICK_MS,
};
use protocol::{
    Ack, Commit, CommitOutcome, CopyUse, KeyRange, Lifecycle, Message, OpenOutcome, RangePage,
    StateRef, Ticket, Violation,
};
use session::reserved::{EXPIRES_AT, NAMESPACE, SOLE};
use session::{Edit, SessionKey, Time, UserName};

use crate::support::membership::SLOTS;
use crate::support::{LIFE_MS, Net, bare_commit, bytes, key, key_in, key_of, name, set, user};

fn may_lack(net: &Net, host: usize, key: SessionKey) -> bool {
    net.node(host).own_copies(key, CopyUse::Hint, net.now).is_ok_and(|copies| copies.may_lack())
}

/// All keys of the slot of `key`, in the namespace "shop".
fn slot_of(key: SessionKey) -> KeyRange {
    let first = crate::support::key(key.slot().number());
    KeyRange { first, last: SessionKey([u8::MAX; 16]), namespace: "shop".into() }
}

/// Creates a session in the namespace "shop", and waits for all owners.
fn create(net: &mut Net, host: usize, key: SessionKey) {
    let creation = net.creation(host, key, vec![set(NAMESPACE, "shop")]);
    net.commit(host, Commit { level: Ack::All, ..creation });
}

fn keys(page: &RangePage) -> Vec<SessionKey> {
    page.sessions.iter().map(|(key, _)| *key).collect()
}

/// A user whose sessions exactly these hosts own, in this order.
fn user_owned_by(net: &Net, hosts: &[usize]) -> UserName {
    let is_owned = |user: &UserName| {
        user.key().slot().number() < SLOTS && net.owners(hosts[0], user.key()) == hosts
    };
    (0..100_000).map(|number| user(&format!("u{number}"))).find(is_owned).expect("such a user")
}

fn session_of(net: &mut Net, host: usize, user: &UserName, number: u8, mark: &str) -> Commit {
    let edits = vec![set(NAMESPACE, "shop"), set(mark, "")];
    let with_user = |header: &mut session::SessionHeader| header.user = Some(user.clone());
    Commit { level: Ack::All, ..net.creation_with(host, key_of(user, number), edits, with_user) }
}

/// Tests rule range-reads (N5).
#[test]
fn every_node_reads_the_live_sessions_of_one_namespace() {
    let mut net = Net::agreed(3, 2, 0);
    let slot = net.key_owned_by(&[0, 1]).slot().number();
    let [kept, ended, foreign] = [1, 2, 3].map(|number| key_in(slot, number));
    for key in [kept, ended] {
        create(&mut net, 0, key);
    }
    net.create_with(0, foreign, vec![set(NAMESPACE, "blog")]);
    net.log_out(0, ended, Ack::All);
    for host in 0..3 {
        let page = net.read_range(host, slot_of(kept)).expect("the owners answer");
        assert_eq!((keys(&page), page.next, page.may_lack), (vec![kept], None, false));
        assert_eq!(page.unconfirmed, []);
    }
    assert!(!net.holds(2, kept), "promise P11");
}

/// Tests rule range-reads (N5).
#[test]
fn bound_range_page_sessions_max_and_range_page_bytes_max() {
    for (count, size, pages) in [(RANGE_PAGE_SESSIONS_MAX + 1, 1, 2), (3, RANGE_PAGE_BYTES_MAX, 3)]
    {
        let mut net = Net::agreed(2, 1, 0);
        let first = net.key_owned_by(&[0]);
        let numbered = |number: usize| {
            let mut key = first;
            key.0[8..].copy_from_slice(&(number as u64).to_be_bytes());
            key
        };
        let all: Vec<SessionKey> = (0..count).map(numbered).collect();
        for key in &all {
            let edits = vec![set(NAMESPACE, "shop"), Edit::SetRegister(name("v"), bytes(size))];
            net.create_with(0, *key, edits);
        }
        let (mut next, mut read) = (Some(first), Vec::new());
        while let Some(first) = next {
            let page = net.read_range(1, KeyRange { first, ..slot_of(first) }).expect("a page");
            next = page.next;
            read.push(keys(&page));
        }
        assert_eq!((read.len(), read.concat()), (pages, all));
    }
}

/// Tests rule range-reads (N5): it does not wait until a crashed owner is suspected, and is never
/// empty because the owners are gone.
#[test]
fn a_range_is_read_from_any_owner_or_not_at_all() {
    let mut net = Net::agreed(3, 2, 0);
    let key = net.key_owned_by(&[0, 1]);
    create(&mut net, 0, key);
    let (owners, began) = ([0, 1].map(|host| net.incarnation(host)), net.now);
    net.crash(0);
    assert_eq!(keys(&net.read_range(2, slot_of(key)).expect("b answers")), [key]);
    assert!(net.now.since(began) <= 2 * TICK_MS);
    net.crash(1);
    assert_eq!(net.read_range(2, slot_of(key)), None);
    owners.into_iter().for_each(|owner| net.remove(owner));
    net.settle();
    let page = net.read_range(2, slot_of(key)).expect("c owns it now");
    assert!(page.sessions.is_empty() && page.may_lack && may_lack(&net, 2, key));
    net.run_ms(protocol::limits::RETURN_WITHIN_MS);
    assert!(!net.read_range(2, slot_of(key)).expect("c owns it").may_lack);
}

/// Tests rule range-reads (N5): a process that returns has a session that no owner knows, and one
/// whose end it has missed.
#[test]
fn a_range_names_what_only_a_newcomer_has() {
    let mut net = Net::agreed(3, 0, 0);
    let (ended, brought) = (key_in(1, 1), key_in(1, 2));
    create(&mut net, 0, ended);
    net.isolate(2);
    create(&mut net, 2, brought);
    net.remove(net.incarnation(2));
    net.log_out(0, ended, Ack::All);
    net.run_until("the transition is over", |net| net.view().layouts.len() == 1);
    net.reconnect();
    net.lose(|envelope| matches!(envelope.message, Message::Root { .. } | Message::Deltas(_)));
    net.rejoin(2);
    net.run_ms(600);
    assert!(may_lack(&net, 0, brought) && !net.holds(0, brought));
    let page = net.read_range(0, slot_of(brought)).expect("all answer");
    assert_eq!((keys(&page), page.unconfirmed), (vec![], vec![brought]));
    let page = net.read_range(2, slot_of(brought)).expect("all answer");
    assert_eq!((keys(&page), page.unconfirmed), (vec![], vec![ended, brought]));
    assert!(matches!(net.open(0, brought, None), OpenOutcome::Session { .. }));
    assert!(matches!(net.open(2, ended, None), OpenOutcome::Ended(_)));
}

/// Tests rules confirm-with-next-owner (N4) and range-reads (N5): the others have ended the
/// transition, and no longer tell c of new sessions.
#[test]
fn an_owner_in_an_old_layout_lists_the_sessions_that_it_has_missed() {
    let mut net = Net::agreed(3, 3, 0);
    let ada = user_owned_by(&net, &[0, 1, 2]);
    let creation = session_of(&mut net, 0, &ada, 1, "x");
    net.commit(0, creation);
    let listed = |net: &mut Net| match net.try_commit(2, bare_commit(ada.key(), Lifecycle::List)) {
        CommitOutcome::Sessions(sessions) => sessions.iter().map(|it| it.key).collect::<Vec<_>>(),
        other => panic!("expected a list, got {other:?}"),
    };
    net.hold_views();
    net.resize(2);
    net.deliver_view(&[0, 1, 2]);
    net.report_first(3);
    net.deliver_view(&[0, 1]);
    net.log_out(0, key_of(&ada, 1), Ack::All);
    let creation = session_of(&mut net, 0, &ada, 2, "x");
    net.commit(0, creation);
    assert!(net.node(2).is_authoritative_for(ada.key()) && !net.holds(2, key_of(&ada, 2)));
    assert!(net.node(2).own_copies(ada.key(), CopyUse::Hint, net.now).is_err());
    assert_eq!(listed(&mut net), [key_of(&ada, 2)]);
    let page = net.read_range(2, slot_of(ada.key())).expect("the owners answer");
    assert_eq!(keys(&page), [key_of(&ada, 2)]);
}

/// Tests rule range-reads (N5).
#[test]
fn a_leaving_owner_reads_its_write_before_the_next_owner_has_it() {
    let mut net = Net::agreed(3, 3, 0);
    let key = net.key_owned_by(&[0, 1, 2]);
    create(&mut net, 0, key);
    net.hold_views();
    net.resize(2);
    net.deliver_view(&[0, 1, 2]);
    net.report_first(3);
    net.deliver_view(&[0, 1]);
    net.lose_replication_from(2);
    let write = net.edits(2, key, vec![set("v", "new")]);
    let written = net.commit(2, Commit { level: Ack::Local, ..write }).version;
    let page = net.read_range(2, slot_of(key)).expect("the owners answer");
    assert!(!net.version(0, key).covers_all(&written));
    assert_eq!(page.sessions[0].1.version, written);
}

/// Tests rule confirm-with-next-owner (N4): while the next owner catches up, the leaving one answers.
#[test]
fn a_leaving_owner_lists_until_the_next_one_is_synced() {
    let mut net = Net::agreed(2, 1, 0);
    let ada = user_owned_by(&net, &[0]);
    let creation = session_of(&mut net, 0, &ada, 1, "x");
    net.commit(0, creation);
    net.lose(|envelope| matches!(envelope.message, Message::Root { .. }));
    net.drain_member(0);
    for host in 0..2 {
        let outcome = net.try_commit(host, bare_commit(ada.key(), Lifecycle::List));
        assert!(matches!(outcome, CommitOutcome::Sessions(listed) if listed.len() == 1));
        let page = net.read_range(host, slot_of(ada.key())).expect("a answers");
        assert_eq!(keys(&page), [key_of(&ada, 1)]);
    }
    assert!(!net.node(1).is_authoritative_for(ada.key()));
}

/// Tests rule peer-violation (V10).
#[test]
fn a_page_that_leads_back_is_a_violation() {
    let mut net = Net::agreed(2, 1, 0);
    let key = net.key_owned_by(&[0]);
    let (ticket, now) = (protocol::Ticket(u64::MAX), net.now);
    net.drive(1, |node| node.read_range(ticket, slot_of(key), now.plus(1_000), now));
    let request = net.await_request(|envelope| match envelope.message {
        Message::FetchRange { request, .. } => Some(request),
        _ => None,
    });
    net.is_correct = false;
    net.inject(
        0,
        1,
        Message::FetchedRange { request, synced: true, deltas: vec![], next: Some(key) },
    );
    assert_eq!(net.hosts[1].violations, [(net.incarnation(0), Violation::MalformedDelta)]);
}

/// Waits for the creations that these hosts were asked for. Each must succeed or lose to a rival.
fn begun_sessions(net: &mut Net, asked: &[(usize, SessionKey, Ticket)]) -> Vec<SessionKey> {
    let mut begun = Vec::new();
    for &(host, key, ticket) in asked {
        match net.outcome(host, ticket) {
            CommitOutcome::Done(_) => begun.push(key),
            other => assert_eq!(other, CommitOutcome::TooManySessions),
        }
    }
    begun
}

/// Tests rule sole-session (D14).
#[test]
fn of_three_sole_sessions_at_once_one_begins() {
    let mut net = Net::synced(3);
    let lock = user("lock");
    for round in 0..3 {
        let asked = [0, 1, 2].map(|host: u8| {
            let creation = session_of(&mut net, host.into(), &lock, 3 * round + host, SOLE);
            (usize::from(host), creation.key, net.ask(host.into(), creation))
        });
        let begun = begun_sessions(&mut net, &asked);
        assert_eq!(begun.len(), 1, "round {round}");
        net.log_out(round.into(), begun[0], Ack::All);
    }
}

/// Tests rule sole-session (D14).
#[test]
fn a_sole_creation_waits_for_the_first_owner_as_long_as_a_write_does() {
    let mut net = Net::synced(3);
    let lock = user("lock");
    let owners = net.owners(0, lock.key());
    net.crash(owners[0]);
    net.run_ms(100);
    let (creation, began) = (session_of(&mut net, owners[2], &lock, 1, SOLE), net.now);
    net.commit(owners[2], Commit { level: Ack::One, ..creation });
    assert!((STALLED_MS..STALLED_MS + 2 * TICK_MS).contains(&net.now.since(began)));
    let creation = session_of(&mut net, owners[1], &lock, 2, SOLE);
    assert_eq!(net.try_commit(owners[1], creation), CommitOutcome::TooManySessions);
}

/// Tests rule sole-session (D14): in the later rounds, the survivors know that the first owner is
/// silent, and have not heard from each other lately.
#[test]
fn the_survivors_of_a_crash_create_one_sole_session() {
    let mut net = Net::synced(4);
    let lock = user("lock");
    let owners = net.owners(0, lock.key());
    net.crash(owners[0]);
    net.run_ms(100);
    for round in 0..4 {
        let mut asked = Vec::new();
        for (number, &host) in (3 * round..).zip(&owners[1..]) {
            let creation = session_of(&mut net, host, &lock, number, SOLE);
            asked.push((host, creation.key, net.ask(host, Commit { level: Ack::One, ..creation })));
        }
        let begun = begun_sessions(&mut net, &asked);
        assert_eq!(begun.len(), 1, "round {round}");
        net.log_out(owners[1], begun[0], Ack::One);
        net.run_ms(100);
    }
}

/// Tests rule sole-session (D14): the first owner refuses at once, because its clock is wrong.
#[test]
fn a_sole_creation_waits_for_the_second_owner_too() {
    let mut net = Net::synced(3);
    let lock = user("lock");
    let owners = net.owners(0, lock.key());
    net.set_ahead(owners[0], 60_000);
    net.run_ms(5_000);
    net.crash(owners[1]);
    net.run_ms(100);
    let (creation, began) = (session_of(&mut net, owners[2], &lock, 1, SOLE), net.now);
    net.commit(owners[2], Commit { level: Ack::Local, ..creation });
    assert!((STALLED_MS..STALLED_MS + 2 * TICK_MS).contains(&net.now.since(began)));
}

/// Tests rule tombstone-until-expiry (T6).
#[test]
fn bound_expired_kept_ms() {
    let mut net = Net::synced(2);
    let start = net.now;
    for (number, expiry, kept_until) in [
        (1, start.plus(30_000), Some(start.plus(30_000 + EXPIRED_KEPT_MS))),
        (2, start.minus(30_000), None),
        (3, Time(u64::MAX), Some(start.plus(LIFE_MS))),
    ] {
        // Only the first eight bytes count.
        let register = [expiry.0.to_be_bytes(), [0; 8]].concat();
        net.create_with(0, key(number), vec![Edit::SetRegister(name(EXPIRES_AT), register.into())]);
        net.log_out(0, key(number), Ack::Local);
        let Some(StateRef::Ended(tombstone)) = net.node(0).store().get(key(number)) else {
            panic!("it has ended");
        };
        assert_eq!(tombstone.deadline, kept_until.unwrap_or_else(|| start.plus(EXPIRED_KEPT_MS)));
    }
    net.run_until_converged();
    net.now = net.now.plus(32_000 + EXPIRED_KEPT_MS);
    net.run_ms(5_000);
    assert!(net.nodes().all(|node| (node.store().sessions(), node.store().tombstones()) == (0, 1)));
}
