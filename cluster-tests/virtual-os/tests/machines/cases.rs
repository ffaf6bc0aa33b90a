//! The cases. All their durations are simulated.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::net::{IpAddr, ToSocketAddrs as _, UdpSocket};
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use virtual_os::{DiskImage, Machine, dns};

const HOUR: Duration = Duration::from_secs(3_600);

pub(crate) fn run() -> io::Result<()> {
    virtual_os::take_over(1);
    a_killed_machine_runs_nothing_and_drops_nothing();
    only_a_suspend_stops_the_monotonic_clock();
    a_wall_clock_belongs_to_one_machine();
    a_name_changes_after_its_lag()?;
    a_failing_name_differs_from_an_unknown_one();
    a_machine_has_its_own_host_name_and_route()?;
    a_power_loss_leaves_what_was_synced()
}

fn on<T: Send + 'static>(machine: &'static Machine, act: impl FnOnce() -> T + Send + 'static) -> T {
    let (result, received) = mpsc::channel();
    machine.spawn(move || drop(result.send(act())));
    received.recv().expect("the thread does not panic")
}

fn a_killed_machine_runs_nothing_and_drops_nothing() {
    let machine = Machine::new("a");
    let (beat, beats) = mpsc::channel();
    machine.spawn(move || {
        std::thread::spawn(move || {
            while beat.send(()).is_ok() {
                sleep(HOUR);
            }
        });
    });
    sleep(HOUR * 5 / 2);
    machine.kill();
    assert_eq!(beats.try_iter().count(), 3);
    assert_eq!(beats.recv_timeout(9 * HOUR), Err(RecvTimeoutError::Timeout));
}

fn only_a_suspend_stops_the_monotonic_clock() {
    let machine = Machine::new("a");
    let before = on(machine, Instant::now);
    machine.pause(HOUR);
    machine.suspend(2 * HOUR);
    assert_eq!(on(machine, move || before.elapsed()).as_secs(), HOUR.as_secs());
}

fn a_wall_clock_belongs_to_one_machine() {
    let machine = Machine::new("a");
    machine.set_wall_ahead_ms(-3_600_000);
    assert_eq!(on(machine, SystemTime::now) + HOUR, SystemTime::now());
}

fn a_name_changes_after_its_lag() -> io::Result<()> {
    let addresses = vec![[127, 0, 0, 2].into(), [127, 0, 0, 3].into()];
    dns::publish("nodes.test", addresses.clone(), HOUR);
    assert!("nodes.test:1".to_socket_addrs().is_err());
    sleep(HOUR);
    assert!("nodes.test:1".to_socket_addrs()?.map(|found| found.ip()).eq(addresses));
    Ok(())
}

fn a_failing_name_differs_from_an_unknown_one() {
    let error = |name: &str| name.to_socket_addrs().expect_err("it has no address").to_string();
    dns::fail("stopped.test");
    assert_ne!(error("stopped.test:1"), error("unknown.test:1"));
    dns::publish("stopped.test", Vec::new(), Duration::ZERO);
    assert_eq!(error("stopped.test:1"), error("unknown.test:1"));
}

fn a_machine_has_its_own_host_name_and_route() -> io::Result<()> {
    let address = IpAddr::from([127, 0, 0, 9]);
    let machine = Machine::new("a");
    machine.set_address(address);
    assert_eq!(on(machine, || fs::read_to_string("/proc/sys/kernel/hostname"))?, "a");
    let peer = UdpSocket::bind("127.0.0.1:0")?;
    let source = on(machine, move || {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        socket.connect(peer.local_addr()?)?;
        socket.local_addr()
    })?;
    assert_eq!(source.ip(), address);
    Ok(())
}

fn a_power_loss_leaves_what_was_synced() -> io::Result<()> {
    let folder = tempfile::tempdir()?;
    let root = folder.path().join("disk");
    let machine = Machine::current().expect("this thread is simulated");
    machine.mount(&root, &DiskImage::new())?;
    let mut log = File::create(root.join("log"))?;
    File::open(&root)?.sync_all()?;
    log.write_all(b"ab")?;
    log.sync_data()?;
    log.write_all(b"c")?;
    machine.set_disk_full(true);
    assert!(log.sync_data().is_err_and(|error| error.kind() == ErrorKind::StorageFull));
    fs::rename(root.join("log"), root.join("renamed"))?;

    assert_eq!(machine.disk_image()?, [("renamed".into(), b"abc".to_vec())].into());
    let mut random = fastrand::Rng::with_seed(1);
    let mut left = std::collections::BTreeSet::new();
    for _ in 0..64 {
        left.insert(machine.disk_image_after_power_loss(&mut random)?[Path::new("log")].clone());
    }
    assert_eq!(left, [b"ab".to_vec(), b"abc".to_vec()].into());
    Ok(())
}
