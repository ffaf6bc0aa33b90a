//! Limits incoming handshakes. Anyone can start handshakes and abandon them, so one address gets
//! only part of the slots, and addresses of members always get some.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::limits::{
    HANDSHAKES_PER_ADDRESS_DIVISOR, Limits, MEMBER_HANDSHAKES_MIN, UNVALIDATED_HANDSHAKES_MAX,
};

/// Handshakes in progress, by address.
#[derive(Debug, Clone, Default)]
pub(crate) struct Handshakes(Arc<Mutex<BTreeMap<IpAddr, usize>>>);

/// The decision on a new handshake.
#[derive(Debug)]
pub(crate) enum Admission {
    /// Accepted. The slot is held until the handshake ends.
    Slot(HandshakeSlot),
    /// The sender's address must be validated first (QUIC Retry).
    Retry,
    /// No slot is free.
    Busy,
}

/// The slot of a handshake. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct HandshakeSlot {
    handshakes: Handshakes,
    from: IpAddr,
}

impl Handshakes {
    /// Decides on a handshake from this address. `is_validated`: the sender is known to receive
    /// packets there. `is_member`: a member was reached at this address or connected from it.
    pub(crate) fn admit(
        &self,
        from: IpAddr,
        is_validated: bool,
        is_member: impl FnOnce() -> bool,
        limits: &Limits,
    ) -> Admission {
        let from = network(from);
        let mut slots = self.0.lock();
        let (all, per_address) = (slots.values().sum::<usize>(), slots.get(&from).copied());
        let per_address = per_address.unwrap_or(0);
        // Otherwise an attacker could forge a member's address and take that member's slots.
        let needs_validation =
            all >= limits.handshakes_before_retry || per_address >= UNVALIDATED_HANDSHAKES_MAX;
        let is_free = all < limits.handshakes_max
            && per_address < limits.handshakes_max.div_ceil(HANDSHAKES_PER_ADDRESS_DIVISOR);
        if !is_free && (per_address >= MEMBER_HANDSHAKES_MIN || !is_member()) {
            return Admission::Busy;
        }
        if needs_validation && !is_validated {
            return Admission::Retry;
        }
        slots.insert(from, per_address + 1);
        Admission::Slot(HandshakeSlot { handshakes: self.clone(), from })
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        let mut slots = self.handshakes.0.lock();
        if let Some(per_address) = slots.get_mut(&self.from) {
            *per_address -= 1;
            if *per_address == 0 {
                slots.remove(&self.from);
            }
        }
    }
}

/// The unit in which addresses are counted. An IPv6 client has a whole /64 network with 2^64
/// addresses.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => {
            Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(nth: usize) -> IpAddr {
        Ipv6Addr::from_bits((0x2001_0db8 << 96) | ((nth as u128) << 64) | 7).into()
    }

    /// Takes all slots available to this address once it is validated.
    fn take(handshakes: &Handshakes, from: IpAddr, is_member: bool) -> Vec<HandshakeSlot> {
        let limits = Limits::default();
        let handshake_slot = || match handshakes.admit(from, true, || is_member, &limits) {
            Admission::Slot(handshake_slot) => Some(handshake_slot),
            Admission::Retry | Admission::Busy => None,
        };
        std::iter::from_fn(handshake_slot).collect()
    }

    #[test]
    fn handshakes_are_limited_per_address_and_reserved_for_members() {
        let (handshakes, max) = (Handshakes::default(), Limits::default().handshakes_max);
        let first = take(&handshakes, address(1), false);
        assert_eq!(first.len(), max / HANDSHAKES_PER_ADDRESS_DIVISOR);
        let rest: Vec<_> = (2..99).map(|nth| take(&handshakes, address(nth), false)).collect();
        assert_eq!(first.len() + rest.iter().map(Vec::len).sum::<usize>(), max);
        let member = address(100);
        assert!(take(&handshakes, member, false).is_empty());
        assert_eq!(take(&handshakes, member, true).len(), MEMBER_HANDSHAKES_MIN);
        drop((first, rest));
        assert!(handshakes.0.lock().is_empty(), "every slot is released");
    }

    /// Each asks for the name of the new node, and opens the two connections of a link.
    #[test]
    fn fifty_members_on_one_host_can_greet_a_new_node_at_once() {
        assert!(take(&Handshakes::default(), address(1), false).len() >= 50 * 3);
    }

    #[test]
    fn unvalidated_addresses_cannot_use_the_reserve_of_members() {
        let (handshakes, limits) = (Handshakes::default(), Limits::default());
        let unvalidated = || handshakes.admit(address(1), false, || true, &limits);
        let slots: Vec<_> = (0..UNVALIDATED_HANDSHAKES_MAX).map(|_| unvalidated()).collect();
        assert!(slots.iter().all(|handshake_slot| matches!(handshake_slot, Admission::Slot(_))));
        assert!(matches!(unvalidated(), Admission::Retry));
        assert!(!take(&handshakes, address(1), true).is_empty());
    }

    #[test]
    fn addresses_are_grouped_by_ipv4_host_or_ipv6_network() {
        let network = |text: &str| network(text.parse().unwrap()).to_string();
        assert_eq!(network("192.0.2.7"), "192.0.2.7");
        assert_eq!(network("::ffff:192.0.2.7"), "192.0.2.7");
        assert_eq!(network("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::");
    }
}
