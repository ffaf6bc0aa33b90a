//! Any sequence of commands, checked against a model that follows the data and not the log.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

/// The members that have all data of a slot. A member keeps the data while it owns the slot in some
/// layout, and has it when it reports that it is synced. If no holder is left, or the log has
/// declared the slot lost, all its owners have everything written from then on.
type Holders = BTreeMap<Slot, BTreeSet<Incarnation>>;

fn update_holders(
    before: &Holders,
    view: &View,
    reported: Option<(Incarnation, u64)>,
) -> (Holders, Vec<Slot>) {
    let placement = Placement::new(view, 0, SLOTS);
    let (mut held, mut lost) = (Holders::new(), Vec::new());
    for slot in placement.slots() {
        let owners: BTreeSet<Incarnation> = placement.owners(slot).collect();
        let had = before.get(&slot).cloned().unwrap_or_default();
        let mut have: BTreeSet<Incarnation> = had.intersection(&owners).copied().collect();
        if let Some((incarnation, epoch)) = reported {
            let age = view.layouts.iter().position(|layout| layout.epoch == epoch);
            if age.is_some_and(|age| placement.is_owner_in(age, slot, incarnation)) {
                have.insert(incarnation);
            }
        }
        if have.is_empty() && !had.is_empty() {
            lost.push(slot);
        }
        if have.is_empty() || view.losses.get(&slot) == Some(&view.epoch) {
            have = owners;
        }
        held.insert(slot, have);
    }
    (held, lost)
}

#[derive(Clone, Debug)]
enum Step {
    Join(u8, bool),
    Synced(u8),
    Drain(u8),
    Remove(u8, bool),
    Resize(u16),
    Recover(u8),
    SetProtocol(u8),
    BeginAgain,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let one = prop_oneof![
        6 => (0_u8..6, any::<bool>()).prop_map(|(name, again)| Step::Join(name, again)),
        20 => any::<u8>().prop_map(Step::Synced),
        2 => any::<u8>().prop_map(Step::Drain),
        4 => (any::<u8>(), any::<bool>()).prop_map(|(who, accept)| Step::Remove(who, accept)),
        2 => (0_u16..4).prop_map(Step::Resize),
        1 => any::<u8>().prop_map(Step::Recover),
        1 => (0_u8..4).prop_map(Step::SetProtocol),
        1 => Just(Step::BeginAgain),
    ];
    prop::collection::vec(one, 0..60)
}

fn command(log: &Log, step: &Step) -> Option<MembershipCommand> {
    let view = log.view();
    let pick = |number: &u8| {
        let incarnations: Vec<Incarnation> =
            view.members.iter().filter_map(|member| member.incarnation).collect();
        incarnations.get(usize::from(*number).checked_rem(incarnations.len())?).copied()
    };
    Some(match step {
        Step::Join(name, again) => {
            let start = if *again { 1 } else { log.index };
            super::join_of(&name.to_string(), start, 3 + name % 3)
        }
        Step::Synced(number) => {
            let layouts = &view.layouts;
            let layout = layouts.get(usize::from(number >> 4).checked_rem(layouts.len())?)?;
            MembershipCommand::Synced { incarnation: pick(number)?, epoch: layout.epoch }
        }
        Step::Drain(number) => MembershipCommand::Drain { incarnation: pick(number)? },
        Step::Remove(number, accept_loss) => {
            MembershipCommand::Remove { incarnation: pick(number)?, accept_loss: *accept_loss }
        }
        Step::Resize(number) => MembershipCommand::Resize { copies: copies(*number) },
        Step::Recover(mask) => {
            let incarnations = view.members.iter().filter_map(|member| member.incarnation).zip(0..);
            let survivors = incarnations
                .filter(|(_, bit)| mask >> bit & 1 == 1)
                .map(|(incarnation, _)| incarnation);
            let generation = view.generation + u64::from(mask >> 6);
            MembershipCommand::Recover { generation, survivors: survivors.collect() }
        }
        Step::SetProtocol(more) => MembershipCommand::SetProtocol { version: 3 + more },
        Step::BeginAgain => {
            MembershipCommand::Begin { generation: 9, copies: copies(1), protocol: 3 }
        }
    })
}

fn check(view: &View) {
    assert!(view.layouts.is_sorted_by(|a, b| a.epoch < b.epoch), "{view:?}");
    assert!(view.layouts.len() <= LAYOUTS_MAX);
    assert!(view.layouts.iter().all(|layout| layout.epoch <= view.epoch));
    assert!(view.members.is_sorted_by(|a, b| a.name < b.name));
    for layout in &view.layouts {
        assert!(layout.members.is_sorted_by(|a, b| a.name < b.name));
    }
    let staying = view.members.iter().any(|member| !member.leaving);
    if let (Some(newest), true) = (view.layouts.last(), staying) {
        let present = |member: &Member| {
            member.incarnation.is_some_and(|incarnation| view.contains(incarnation))
        };
        assert!(newest.members.iter().all(present), "every slot has all its owners: {view:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, failure_persistence: None, ..ProptestConfig::default() })]

    /// Tests rules view-epochs (V1), overlapping-layouts (V4) and explicit-loss (V8) for any
    /// sequence of commands: epochs grow, few layouts are in force, every loss of a slot is noted
    /// with its epoch, refused commands change nothing, and every transition ends. Rule
    /// version-overlap (W2): all members support the agreed wire version.
    #[test]
    fn any_sequence_of_commands_keeps_the_invariants(steps in steps()) {
        let mut log = Log::new();
        log.ok(MembershipCommand::Begin { generation: 1, copies: copies(2), protocol: 3 });
        let mut holders = Holders::new();
        for step in steps {
            let Some(command) = command(&log, &step) else { continue };
            let before = log.view().clone();
            let result = log.apply(&command);
            let view = log.view();
            if result.is_err() {
                prop_assert_eq!(view, &before);
                continue;
            }
            prop_assert_eq!(view.epoch, log.index);
            prop_assert!(before.protocol <= view.protocol, "the wire version never decreases");
            prop_assert!(view.members.iter().all(|member| member.version >= view.protocol));
            check(view);
            let reported = match command {
                MembershipCommand::Synced { incarnation, epoch } => Some((incarnation, epoch)),
                MembershipCommand::Begin { .. }
                | MembershipCommand::Join { .. }
                | MembershipCommand::Drain { .. }
                | MembershipCommand::Remove { .. }
                | MembershipCommand::Leave { .. }
                | MembershipCommand::Resize { .. }
                | MembershipCommand::Recover { .. }
                | MembershipCommand::ExpireAbsent { .. }
                | MembershipCommand::SetProtocol { .. } => None,
            };
            let (now, lost) = update_holders(&holders, view, reported);
            holders = now;
            for slot in lost {
                prop_assert_eq!(view.losses.get(&slot), Some(&log.index), "{:?}", command);
                let accepted = !matches!(command, MembershipCommand::Remove { accept_loss: false, .. });
                prop_assert!(accepted, "{:?} loses {:?}", command, slot);
            }
        }
        log.sync();
        // Except if no member is left to take over the data.
        let view = log.view();
        let staying = view.members.iter().any(|member| !member.leaving);
        prop_assert!(view.layouts.len() <= 1 || !staying, "{:?}", log.membership_state);
    }
}
