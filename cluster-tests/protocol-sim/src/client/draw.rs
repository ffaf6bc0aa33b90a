//! The random choices of a client: host, purpose, edits, key.

use session::reserved::OVERFLOW;
use session::{
    AttributeName, Edit, EncodedValue, SESSION_BYTES_MAX, SessionId, SessionKey, UserName,
};

use super::{COUNTER, Purpose};
use crate::fault::FaultKind;
use crate::simulation::Simulation;

/// How long a draining host still accepts requests, in microseconds.
const DRAIN_GRACE_US: u64 = 1_000_000;

/// In one of this many seeds, sessions get an overflow (rule A6).
const SEEDS_PER_OVERFLOW: u64 = 8;

impl Simulation {
    /// Picks a host like a load balancer: it skips hosts without a process and hosts that are
    /// draining.
    pub(super) fn draw_host(&mut self) -> Option<usize> {
        let first = self.rng.usize(0..self.hosts.len());
        let tries = if self.scenario.is_agreed() { self.hosts.len() } else { 1 };
        let grace = self.now_us.saturating_sub(DRAIN_GRACE_US);
        (0..tries).map(|next| (first + next) % self.hosts.len()).find(|host| {
            let process = self.hosts[*host].process.as_ref();
            process.is_some_and(|process| process.draining.is_none_or(|since| since > grace))
        })
    }

    pub(super) fn draw_purpose(&mut self, browser: usize) -> Purpose {
        if self.browsers[browser].cookie.is_none() {
            return Purpose::Login;
        }
        match self.rng.u8(0..100) {
            0..45 => Purpose::Read,
            45..94 => {
                let count = self.rng.usize(1..4);
                Purpose::Edit((0..count).map(|_| self.draw_edit()).collect())
            }
            94..96 => Purpose::Login,
            96..97 => Purpose::List,
            97..99 => Purpose::Logout,
            _ => Purpose::LogoutAll,
        }
    }

    pub(super) fn draw_edit(&mut self) -> Edit {
        if self.settings.seed % SEEDS_PER_OVERFLOW == 5 && self.rng.u8(0..5) == 0 {
            // It begins at any time, so that writers disagree about where a name is stored.
            return Edit::Insert(name(OVERFLOW), "".into());
        }
        let register = name(["a", "b", "c"][self.rng.usize(0..3)]);
        let element = EncodedValue::from(["w", "x", "y", "z"][self.rng.usize(0..4)]);
        match self.rng.u8(0..20) {
            0..6 => Edit::SetRegister(register, self.serial()),
            6..7 => Edit::Remove(register),
            7..12 => Edit::Add(name(COUNTER), self.rng.i64(1..4)),
            12..13 => Edit::Add(name("r"), 1),
            13..14 => Edit::Reset(name("r")),
            14..17 => Edit::Insert(name("s"), element),
            17..19 => Edit::RemoveElement(name("s"), element),
            _ => Edit::Remove(name("s")),
        }
    }

    /// A unique value, so that a read shows which write it saw.
    fn serial(&mut self) -> EncodedValue {
        self.oracle.serial += 1;
        let mut bytes = self.oracle.serial.to_be_bytes().to_vec();
        if self.has_large_values() && self.rng.u8(0..16) == 0 {
            // Up to the maximum size of a session, and slightly above.
            let size = self.rng.usize(1..=SESSION_BYTES_MAX + 1_000) >> self.rng.u8(0..8);
            bytes.resize(size.max(bytes.len()), 7);
        }
        bytes.into()
    }

    /// True if some values have the maximum size. Not if memory or repair bandwidth is small: one
    /// session would use all of it.
    pub(crate) fn has_large_values(&self) -> bool {
        self.has(FaultKind::LargeValues)
            && !self.has_any(&[FaultKind::SmallMemory, FaultKind::SmallBudget])
    }

    /// A new key in this shard: for a user, beside the user's other sessions; otherwise usually one
    /// for which the host is authoritative.
    pub(super) fn draw_key(&mut self, host: usize, user: Option<&UserName>) -> SessionKey {
        let slots = session::Slot::COUNT / self.settings.options.shards;
        let mask = u8::try_from(slots / 16 - 1).unwrap_or(u8::MAX);
        let tries = if self.scenario.is_agreed() && self.rng.u8(0..5) > 0 { 20 } else { 1 };
        let mut key = SessionKey([0; SessionKey::BYTES]);
        for _ in 0..tries {
            let mut bytes: [u8; SessionId::BYTES] = std::array::from_fn(|_| self.rng.u8(..));
            bytes[0] &= mask;
            let id = SessionId::from_random(bytes);
            if let Some(user) = user {
                return id.with_prefix(user.key().prefix()).key();
            }
            key = id.key();
            if self.is_authoritative(host, key) {
                break;
            }
        }
        key
    }

    pub(super) fn draw_timeouts(&mut self) -> (u64, u64) {
        if self.has(FaultKind::ShortLifetimes) {
            (self.rng.u64(3_000..30_000), self.rng.u64(1_000..15_000))
        } else {
            (3_600_000, 600_000)
        }
    }
}

pub(crate) fn name(text: &str) -> AttributeName {
    #[expect(clippy::expect_used, reason = "names of the simulator are short")]
    AttributeName::new(text).expect("a short name")
}
