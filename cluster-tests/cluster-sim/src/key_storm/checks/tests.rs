//! Histories that no fault excuses, each beside the right one.

use std::time::Duration;

use super::*;
use crate::choices::SECOND;
use crate::cluster::Mode;
use crate::key_storm::excuses::Disruption;
use crate::key_storm::workloads::WORKLOADS;
use crate::key_storm::{FAULTS, Fault};

const RUNS: usize = FAULTS.len() * Mode::BOTH.len();

/// The faults and modes that excuse these replies to the first command of a workload. Two nodes get
/// the command in turn, while a third has the fault.
fn excused(name: &str, interval: Duration, replies: &[Reply]) -> Vec<(Fault, Mode)> {
    let workload = WORKLOADS.iter().find(|it| it.name == name).expect("it is in the table");
    let (effect, commands) = workload.commands[0];
    let mut calls = Vec::new();
    for (number, reply) in replies.iter().enumerate() {
        let sent = SECOND + number as u32 * interval;
        calls.push(Call {
            effect,
            item: 0,
            commands: commands.to_owned(),
            node: number % 2,
            connection: number,
            sent,
            answer: Some((sent + SECOND / 100, reply.clone())),
            is_final: false,
        });
    }
    let mut excused = Vec::new();
    for fault in FAULTS {
        for mode in Mode::BOTH {
            let ended = 10 * SECOND;
            let disruption = Disruption {
                fault,
                node: 2,
                was_removed: false,
                began: Duration::ZERO,
                ended,
                healed: ended,
            };
            let excuses = Excuses { mode, disruption: Some(disruption) };
            let checker = Checker { workload, creations: &[], calls: &calls, excuses };
            if checker.check_all().is_ok() {
                excused.push((fault, mode));
            }
        }
    }
    excused
}

#[test]
fn a_code_is_not_redeemed_again_after_seconds() {
    let code = Reply::Integer(7);
    assert_eq!(excused("code", 5 * SECOND, &[code.clone(), Reply::Null]).len(), RUNS);
    assert_eq!(excused("code", 5 * SECOND, &[code.clone(), code]), []);
}

#[test]
fn a_code_is_not_denied_to_its_only_client() {
    assert_eq!(excused("code", SECOND, &[Reply::Null]), []);
}

#[test]
fn scripts_in_a_row_all_count() {
    let sums = Vec::from_iter((1..=10).map(Reply::Integer));
    assert_eq!(excused("script", SECOND / 10, &sums).len(), RUNS);
    let ones = vec![Reply::Integer(1); 10];
    assert_eq!(excused("script", SECOND / 2, &ones), []);
    // Nodes without a copy may all ask an owner that has yet to catch up.
    assert_eq!(excused("script", SECOND / 10, &ones), [(Fault::Loss, Mode::PrimaryBackup)]);
}

#[test]
fn a_paused_node_may_miss_its_own_write_only_if_it_was_removed() {
    let ended = 10 * SECOND;
    let call = |effect, node, sent| Call {
        effect,
        item: 0,
        commands: String::new(),
        node,
        connection: 0,
        sent,
        answer: Some((sent + SECOND / 100, Reply::Integer(1))),
        is_final: false,
    };
    let read = call(Effect::Read, 2, ended + SECOND);
    for was_removed in [false, true] {
        let disruption = Disruption {
            fault: Fault::Pause,
            node: 2,
            was_removed,
            began: SECOND,
            ended,
            healed: ended,
        };
        let excuses = Excuses { mode: Mode::AllToAll, disruption: Some(disruption) };
        assert_eq!(excuses.may_miss(&read, &call(Effect::Store, 2, ended)), was_removed);
        assert!(excuses.may_miss(&read, &call(Effect::Store, 0, ended)), "a write of another node");
    }
}
