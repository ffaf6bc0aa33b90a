//! `check`, `/health` and the log name the cause of a problem.

use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::time::{Duration, SystemTime};

use test_support::client::Client;
use test_support::process::{self, Process};
use test_support::program::{WITH_EXAMPLE, WITHOUT_LOGS};
use test_support::wait::{wait_for, wait_for_within, wait_until};
use transport::issue::{Ca, Validity};

use super::support::{Cluster, edit, program, refused, run_ok, start, wait_until_ready};

fn check(cluster: &Cluster) -> Command {
    program(["check", "--config", cluster.config("n1").to_str().unwrap()])
}

fn cert(cluster: &Cluster, command: &str, node: &str) -> String {
    let [folder, ca] = [node, "ca"].map(|name| cluster.path(name).to_str().unwrap().to_owned());
    run_ok(["cert", command, &folder, "--ca", &ca])
}

fn issue_for_n1(cluster: &Cluster, ca: &Ca, validity: Validity) {
    let issued = ca.node(&"n1".parse().unwrap(), validity).unwrap();
    fs::write(cluster.path("n1/node.pem"), issued.cert_pem).unwrap();
    fs::write(cluster.path("n1/node.key"), issued.key_pem).unwrap();
}

/// A node that notices changed files at once.
fn watchful(cluster: &Cluster, node: &str) -> Command {
    let mut command = cluster.node(node);
    command.env("REPLICA__NODE__RELOAD_INTERVAL", "100ms");
    command
}

fn health(node: SocketAddr) -> String {
    Client::new().get(node, "/health").unwrap().body
}

fn health_with(node: SocketAddr, part: &str) -> String {
    let found = wait_for(part, || Some(health(node)).filter(|health| health.contains(part)));
    found.unwrap_or_else(|error| panic!("{error}; /health says {}", health(node)))
}

#[test]
fn an_expired_certificate_is_named_while_links_hold_and_after_they_break() {
    const LIFE: Duration = Duration::from_secs(2);

    let cluster = Cluster::new(2);
    let [n1, mut n2] = ["n1", "n2"].map(|name| {
        let mut command = watchful(&cluster, name);
        command.env("REPLICA__CLUSTER__WITHOUT_MAJORITY", "refuse");
        Process::start(command.env("REPLICA__CLUSTER__EXPECT", "2")).unwrap()
    });
    let [http, _] = [&n1, &n2].map(wait_until_ready);
    let ca = Ca::load(&cluster.path("ca/ca.pem"), &cluster.path("ca/ca.key")).unwrap();
    // A slow node may miss a certificate, and then gets another one.
    let expired = wait_for_within("the expiry", 10 * LIFE, LIFE + LIFE / 2, || {
        let found = Some(health(http)).filter(|health| health.contains("has expired"));
        if found.is_none() {
            let until = SystemTime::now() + LIFE;
            issue_for_n1(&cluster, &ca, Validity { until, ..Validity::days(1) });
        }
        found
    });
    let expired = expired.unwrap();
    assert!(expired.starts_with("ok, but this node's certificate has expired"), "{expired}");

    n2.kill().unwrap();
    let alone = health_with(http, "unhealthy: ");
    assert!(alone.contains("has expired") && alone.contains("cert renew"), "{alone}");
    n1.wait_for_error("certificate has expired").unwrap();
    cert(&cluster, "renew", "n1");
    let _n2 = Process::start(&mut cluster.node("n2")).unwrap();
    wait_for("health", || (health(http) == "ok").then_some(())).unwrap();
}

#[test]
fn files_that_cannot_be_reloaded_show_in_the_health() {
    let cluster = Cluster::new(1);
    let (node, http) = start(&mut watchful(&cluster, "n1"));
    let certificate = fs::read(cluster.path("n1/node.pem")).unwrap();
    fs::write(cluster.path("n1/node.pem"), "half a copy").unwrap();
    health_with(http, "ok, but the certificate files cannot be reloaded");
    node.wait_for_error("node.pem contains no certificate").unwrap();
    fs::write(cluster.path("n1/node.pem"), certificate).unwrap();
    wait_for("health", || (health(http) == "ok").then_some(())).unwrap();
}

/// TLS does not check the dates of an authority, so nodes that started before still start.
#[test]
fn an_expired_authority_fails_the_check_and_stops_no_node() {
    let cluster = Cluster::new(1);
    let until = SystemTime::now() - Duration::from_secs(60);
    let ca = Ca::create(&"test".parse().unwrap(), Validity { until, ..Validity::days(1) }).unwrap();
    let (trusted, expired) = (cluster.path("n1/ca.pem"), &ca.files().cert_pem);
    fs::write(&trusted, expired.clone() + &fs::read_to_string(&trusted).unwrap()).unwrap();
    process::run(&mut check(&cluster)).expect("another authority has issued the certificate");

    issue_for_n1(&cluster, &ca, Validity::days(1));
    let printed = refused(&mut check(&cluster));
    assert!(printed.contains("tls.ca") && printed.contains("has expired"), "{printed}");
    let (node, http) = start(&mut cluster.node("n1"));
    health_with(http, "ok, but the authority of this node's certificate has expired");
    node.wait_for_error("the authority of this node's certificate has expired").unwrap();
}

#[test]
fn a_node_knows_that_its_own_certificate_is_revoked() {
    let cluster = Cluster::new(2);
    let mut nodes = ["n1", "n2"].map(|name| Process::start(&mut watchful(&cluster, name)).unwrap());
    let [http, _] = nodes.each_ref().map(wait_until_ready);
    cert(&cluster, "revoke", "n1");
    fs::copy(cluster.path("ca/revoked.pem"), cluster.path("n2/revoked.pem")).unwrap();
    health_with(http, "this node's certificate is revoked");

    nodes[0].kill().unwrap();
    fs::copy(cluster.path("ca/revoked.pem"), cluster.path("n1/revoked.pem")).unwrap();
    let printed = refused(&mut check(&cluster));
    assert!(printed.contains("tls.cert") && printed.contains("it is revoked"), "{printed}");
    assert_eq!(printed, refused(&mut cluster.node("n1")));
}

#[test]
fn check_refuses_what_this_machine_cannot_do() {
    let cluster = Cluster::new(1);
    let below_a_file = cluster.path("n1/node.pem/data");
    // No machine has an address that is reserved for documentation.
    for (variable, value) in [
        ("REPLICA__NODE__DATA_DIR", below_a_file.to_str().unwrap()),
        ("REPLICA__NODE__LISTEN", "192.0.2.1:7001"),
        ("REPLICA__APP__HTTP", "192.0.2.1:8080"),
    ] {
        let checked = refused(check(&cluster).env(variable, value));
        assert_eq!(checked, refused(cluster.node("n1").env(variable, value)));
    }
    process::run(check(&cluster).env("REPLICA__NODE__DATA_DIR", cluster.path("a/b"))).unwrap();
    assert!(!cluster.path("a").exists(), "check leaves nothing behind");
}

/// The node itself may have the port: people check a configuration before they restart.
#[test]
fn check_only_warns_of_a_port_in_use() {
    let cluster = Cluster::new(1);
    let holder = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = holder.local_addr().unwrap().to_string();
    let output = process::output(check(&cluster).env("REPLICA__NODE__LISTEN", &address)).unwrap();
    let warning = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{warning}");
    assert!(warning.starts_with(&format!("warning: UDP {address} is in use")), "{warning}");
}

#[test]
fn localhost_is_an_address() {
    let cluster = Cluster::new(1);
    edit(&cluster.config("n1"), "127.0.0.1:0", "localhost:0");
    let (_node, http) = start(&mut cluster.node("n1"));
    assert_eq!(run_ok(["health", "--http", &format!("localhost:{}", http.port())]), "ok\n");
}

#[test]
fn revoking_works_while_two_authorities_are_trusted() {
    let (cluster, old) = (Cluster::new(2), Cluster::new(1));
    cert(&old, "revoke", "n1");
    let read = |cluster: &Cluster, name: &str| fs::read_to_string(cluster.path(name)).unwrap();
    let both = read(&old, "ca/ca.pem") + &read(&cluster, "ca/ca.pem");
    for folder in ["ca", "n1"] {
        fs::write(cluster.path(folder).join("ca.pem"), &both).unwrap();
    }
    assert!(cert(&cluster, "revoke", "n2").contains("Revocation list 1,"));
    let old_list = read(&old, "ca/revoked.pem");
    fs::write(cluster.path("ca/revoked.pem"), old_list.clone() + &read(&cluster, "ca/revoked.pem"))
        .unwrap();
    assert!(cert(&cluster, "revoke", "n1").contains("list 2, revoked certificates: 2"));
    let lists = read(&cluster, "ca/revoked.pem");
    assert!(lists.contains(&old_list), "the list of the other authority stays");
    assert_eq!(lists.matches("BEGIN").count(), 2);

    fs::copy(old.path("ca/ca.pem"), cluster.path("ca/ca.pem")).unwrap();
    let printed = refused(program(["cert", "revoke", "07", "--ca"]).arg(cluster.path("ca")));
    assert!(printed.contains("ca.key does not belong to the certificate"), "{printed}");
    assert_eq!(read(&cluster, "ca/revoked.pem"), lists);
}

/// Adds the settings of a node with a secret that waits for a second one at `seed`.
fn with_seed<'c>(command: &'c mut Command, seed: &str) -> &'c mut Command {
    command.envs([
        ("REPLICA__CLUSTER__SECRET", replica::config::generate_secret().as_str()),
        ("REPLICA__CLUSTER__SEEDS", seed),
        ("REPLICA__CLUSTER__EXPECT", "2"),
        WITH_EXAMPLE,
        WITHOUT_LOGS,
        ("REPLICA__APP__HTTP", "127.0.0.1:0"),
    ])
}

#[test]
fn a_seed_of_the_wrong_family_is_named() {
    let mut command = program(["run"]);
    with_seed(&mut command, "[::1]:7001").env("REPLICA__NODE__LISTEN", "127.0.0.1:0");
    let node = Process::start(&mut command).unwrap();
    let cause =
        "cannot reach [::1]:7001: it is an IPv6 address, and this node listens only on IPv4";
    node.wait_for_error(cause).unwrap();
}

/// Each node has a network of its own, with nothing but loopback.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs user namespaces, unshare and ip"]
fn a_small_mtu_a_missing_route_and_a_failed_lookup_are_named() {
    let cases = [
        ("127.0.0.1:7001", "cannot reach 127.0.0.1:7001: the MTU of the path is too small"),
        ("192.0.2.1:7001", "cannot reach 192.0.2.1:7001: Network is unreachable"),
        ("[2001:db8::1]:7001", "check this machine's IPv6 routes"),
        ("seed.invalid:7001", "cannot resolve seed.invalid:7001 (failed to lookup"),
    ];
    let nodes = cases.map(|(seed, cause)| {
        let mut command = Command::new("unshare");
        let script = "ip link set lo mtu 1200 up && exec \"$0\" run";
        command.args(["-rn", "sh", "-c", script]).arg(program(["run"]).get_program());
        (Process::start(with_seed(&mut command, seed)).unwrap(), cause)
    });
    for (node, cause) in nodes {
        node.wait_for_error(cause).unwrap();
    }
}

/// The node has a network and a file of host names of its own. The file lists the seed only after
/// the node has founded a cluster and signed a user in.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs user namespaces, unshare, ip and curl"]
fn a_node_corrects_its_address_when_dns_is_late() {
    const SCRIPT: &str = r#"
        set -e
        ip link set lo up && ip address add 192.0.2.1/24 dev lo
        echo 'hosts: files' > nsswitch.conf && mount --bind nsswitch.conf /etc/nsswitch.conf
        : > hosts && mount --bind hosts /etc/hosts
        (
            page() { curl --noproxy '*' -sf -b jar -c jar "http://127.0.0.1:8080$1"; }
            until "$0" members recover --yes --node 127.0.0.1:7001; do kill -0 $$; sleep 0.2; done
            until page '/login?user=ada'; do kill -0 $$; sleep 0.2; done
            echo '192.0.2.1 seed.test' > hosts
            until page /status.json | grep -qF '"address":"192.0.2.1:7001"'; do kill -0 $$; sleep 0.2; done
            echo "corrected: $(page /health), $(page /incr)" >&2
        ) > /dev/null &
        exec "$0" run
    "#;
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new("unshare");
    command.args(["-rnm", "sh", "-c", SCRIPT]).arg(program(["run"]).get_program());
    with_seed(command.current_dir(&folder), "seed.test:7001");
    command
        .env("REPLICA__NODE__LISTEN", "0.0.0.0:7001")
        .env("REPLICA__APP__HTTP", "127.0.0.1:8080");
    command.env("REPLICA__SESSION__COOKIE__SECURE", "false").env("REPLICA__CLUSTER__EXPECT", "1");
    let node = Process::start(&mut command).unwrap();
    assert_eq!(node.wait_for_error("corrected: ").unwrap(), "corrected: ok, 1");
}

#[test]
fn a_revocation_outlives_a_full_stop_in_the_folder_of_the_sessions() {
    let cluster = Cluster::new(2);
    edit(&cluster.config("n1"), "data_dir = \"data\"", "");
    cert(&cluster, "revoke", "n2");
    let given = cluster.path("n1/revoked.pem");
    fs::copy(cluster.path("ca/revoked.pem"), &given).unwrap();
    let informed = Process::start(&mut cluster.node("n1")).unwrap();
    wait_until("the list is saved", || cluster.path("n1/sessions/revoked.pem").exists()).unwrap();
    drop(informed);
    fs::remove_file(given).unwrap();

    let nodes = ["n1", "n2"].map(|name| Process::start(&mut cluster.node(name)).unwrap());
    nodes[1].wait_for_error("revoked").unwrap();
}
