//! Sessions that concurrent writes have made longer than a frame.

use protocol::Ack;
use protocol::limits::FRAME_BYTES_MAX;
use session::{Edit, RECORD_USER_PREFIX};

use crate::support::{Net, bytes, key, name, user};

/// Tests rule long-messages (W4).
#[test]
fn a_new_process_catches_up_after_five_concurrent_writes_of_a_megabyte() {
    let mut net = Net::synced(5);
    let creation = net.creation_with(0, key(1), Vec::new(), |header| {
        header.user = Some(user(RECORD_USER_PREFIX));
    });
    net.commit(0, creation);
    net.run_until_converged();
    for host in 0..5 {
        let field = Edit::SetRegister(name(&format!("field{host}")), bytes(1_000_000));
        net.ask_save(host, key(1), Ack::Local, vec![field]);
    }
    net.run_until_converged();
    net.restart(4);
    net.run_until("the new process is synced", |net| net.node(4).is_synced());
    assert!(net.session(4, key(1)).expect("a copy").size_bytes() > FRAME_BYTES_MAX);
    assert_eq!(net.session(4, key(1)), net.session(0, key(1)));
}
