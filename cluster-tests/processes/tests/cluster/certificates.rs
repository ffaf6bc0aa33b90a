//! The key of a node was stolen. The node gets a new certificate, and all nodes refuse the old one.

use std::fs;

use processes::client::Client;
use processes::cluster::{Cluster, Nodes as _, Setup, node_name};
use processes::wait::wait_until;
use transport::hostile::HostileConnection;
use transport::issue::CertAndKey;

use super::{program, runtime};

const RELOAD: (&str, &str) = ("REPLICA__NODE__RELOAD_INTERVAL", "100ms");

#[test]
fn a_stolen_certificate_is_revoked_at_one_node_and_refused_by_all() {
    let cluster = Cluster::start_with(&program(), 3, &[RELOAD]).unwrap();
    let mut client = Client::logged_in(cluster.http(0), "ada").unwrap();
    let (ca, n3) = (cluster.path("ca"), cluster.path("n3"));
    let read = |name: &str| fs::read_to_string(n3.join(name)).unwrap();
    let stolen = CertAndKey { cert_pem: read("node.pem"), key_pem: read("node.key") };
    let expiry = || cluster.counter(2, "network.certificate_expires").unwrap();
    let before = expiry();

    let renew = ["cert", "renew", n3.to_str().unwrap(), "--ca", ca.to_str().unwrap()];
    let output = program().run([&renew[..], &["--days", "700"]].concat()).unwrap();
    wait_until("n3 uses its new certificate", || expiry() > before).unwrap();
    let links_down = || [0, 1].map(|node| cluster.counter(node, "network.links_down").unwrap());
    assert_eq!(links_down(), [0, 0], "a new certificate closes no link");
    let revoke = output.lines().find_map(|line| line.strip_prefix("replica-node ")).unwrap();
    program().run(revoke.split(' ')).unwrap();
    fs::copy(cluster.path("ca/revoked.pem"), cluster.path("n1/revoked.pem")).unwrap();

    wait_until("links with the old certificate are closed", || links_down() == [1, 1]).unwrap();
    cluster.wait_until_connected().unwrap();
    for node in 0..3 {
        let stored = cluster.path(&node_name(node)).join("data/revoked.pem");
        wait_until("every node has stored the list", || {
            cluster.counter(node, "network.revocation_list").unwrap() == 1 && stored.exists()
        })
        .unwrap();
    }
    let status = cluster.operate(1, &["status"]).unwrap();
    assert!(status.contains("revoked   1 certificates (list 1)"), "{status}");
    for node in 0..2 {
        let reason = runtime().block_on(async {
            let connection = HostileConnection::connect(cluster.quic(node), Some(&stolen)).await;
            connection.unwrap().closed().await
        });
        assert!(reason.contains("its certificate was revoked"), "{reason}");
    }
    assert_eq!(client.get(cluster.http(2), "/incr").unwrap().body, "1");
}

/// The attacker runs as n3 and is a member. Then the real n3 takes its place, from another machine,
/// and later writes of the attacker reach no node.
#[test]
fn an_attacker_that_has_become_a_member_is_excluded_with_its_data() {
    let setup = Setup { variables: &[RELOAD], joining_later: 1, ..Setup::default() };
    let mut cluster = Cluster::prepare(&program(), 3, setup).unwrap();
    cluster.start_nodes(0..3).unwrap();
    cluster.wait_until_connected().unwrap();
    let mut client = Client::logged_in(cluster.http(0), "ada").unwrap();

    let (ca, n3, real) = (cluster.path("ca"), cluster.path("n3"), cluster.path("n4"));
    let [ca, n3, real_n3] = [&ca, &n3, &real].map(|path| path.to_str().unwrap());
    fs::copy(cluster.path("n3/node.pem"), real.join("node.pem")).unwrap();
    program().run(["cert", "renew", real_n3, "--ca", ca]).unwrap();
    program().run(["cert", "revoke", n3, "--ca", ca]).unwrap();
    fs::copy(cluster.path("ca/revoked.pem"), cluster.path("n1/revoked.pem")).unwrap();
    let refused = |cluster: &Cluster| cluster.counter(0, "network.refused.revoked").unwrap();
    wait_until("the attacker is refused", || refused(&cluster) > 0).unwrap();

    let attacker = cluster.http(2);
    let mut eve = Client::new();
    wait_until("the attacker serves alone", || eve.get_ok(attacker, "/login?user=eve").is_ok())
        .unwrap();
    let _attacker = cluster.detach(2).unwrap();
    cluster.set_variables(3, [("REPLICA__NODE__NAME", "n3".to_owned())]);
    cluster.start_node(3).unwrap();
    let address = cluster.quic(3).to_string();
    for node in [0, 1, 3] {
        wait_until("the real n3 is the member", || {
            let status = cluster.status(node).unwrap();
            let members = status["members"].as_array().unwrap();
            members.iter().any(|member| member["name"] == "n3" && member["address"] == *address)
        })
        .unwrap();
    }
    let before = refused(&cluster);
    wait_until("the attacker tries again", || refused(&cluster) > before + 1).unwrap();
    for node in [0, 1, 3] {
        wait_until("no node has the attacker's session", || {
            let mut eve = Client::with_jar(eve.jar.clone());
            eve.get(cluster.http(node), "/count").unwrap().status == 401
        })
        .unwrap();
        wait_until("the sessions of the cluster still work", || {
            client.get(cluster.http(node), "/count").unwrap().status == 200
        })
        .unwrap();
    }
}
