//! An application on the Redis port reads its cart and writes it back, with the default settings. No
//! stall, lost link or split may lose a confirmed item.
// Tests rules ack-level (C1), confirm-with-witness (C3), serve-with-quorum (G14).

use std::net::SocketAddr;
use std::time::Duration;

use processes::client::Client;
use processes::cluster::{Cluster, Credentials, Nodes as _, Setup, members};
use processes::wait::{IsOver, in_background, run_for, wait_until};
use test_support::ports::free_tcp_ports;
use test_support::resp::{Reply, RespClient};

use super::program;

const VISITORS: usize = 10;

/// The node that stalls or is cut off.
const VICTIM: usize = 2;

struct Site {
    cluster: Cluster,
    ports: Vec<SocketAddr>,
}

impl Site {
    /// A proxy keeps the ports of killed nodes open, so they look silent.
    fn start(has_proxy: bool) -> Self {
        let setup = Setup {
            // The harness reads `/status.json`.
            variables: &[("REPLICA__APP__CONTRACT", "true")],
            // Links that only work or are cut draw no random numbers.
            proxy_seed: has_proxy.then_some(0),
            credentials: Credentials::Secret,
            ..Setup::default()
        };
        let mut cluster = Cluster::prepare(&program(), 3, setup).unwrap();
        let ports = free_tcp_ports(3).unwrap();
        for (node, port) in ports.iter().enumerate() {
            cluster.set_variables(node, [("REPLICA__RESP__LISTEN", port.to_string())]);
        }
        cluster.start_nodes(0..3).unwrap();
        cluster.wait_for_full_copies().unwrap();
        Self { cluster, ports }
    }

    fn run(&self, node: usize, command: &str) -> Reply {
        RespClient::connect(self.ports[node]).unwrap().run(command).unwrap()
    }

    fn expect(&self, node: usize, command: &str, reply: &str) {
        assert_eq!(self.run(node, command).to_string(), reply, "node {node}: {command}");
    }

    fn health(&self, node: usize) -> String {
        Client::new().get(self.cluster.http(node), "/health").unwrap().body
    }

    /// Visitors click on all nodes in turn while `fault` runs. Each click must find all items that
    /// were confirmed.
    fn fill_carts(&self, fault: impl FnOnce()) {
        let visit = |visitor: usize, is_over: IsOver<'_>| {
            let mut clients =
                Vec::from_iter(self.ports.iter().map(|it| RespClient::connect(*it).unwrap()));
            let mut confirmed = 0_u64;
            for click in (visitor..).take_while(|_| !is_over()) {
                run_for(Duration::from_millis(20));
                // Most clicks avoid the victim, so that writes go on while it is away.
                let node = if click % 7 == 0 { VICTIM } else { click % 2 };
                let cart = clients[node].run(&format!("GET cart{visitor}")).unwrap();
                if cart.is_error("") {
                    continue;
                }
                let items = cart.to_string().parse().unwrap_or(0);
                assert!(items >= confirmed, "node {node} has {items} of {confirmed} items");
                if clients[node].run(&format!("SET cart{visitor} {}", items + 1)).unwrap()
                    == Reply::ok()
                {
                    confirmed = items + 1;
                }
            }
            confirmed
        };
        let (confirmed, ()) = in_background(VISITORS, visit, fault);
        assert!(confirmed.iter().all(|items| *items > 0), "{confirmed:?}");
    }
}

#[test]
fn a_short_stall_loses_no_item() {
    let site = Site::start(false);
    site.fill_carts(|| {
        for _ in 0..6 {
            run_for(Duration::from_millis(700));
            site.cluster.pause(VICTIM).unwrap();
            run_for(Duration::from_millis(500));
            site.cluster.resume(VICTIM).unwrap();
        }
        run_for(Duration::from_millis(700));
    });
}

#[test]
fn a_lost_link_loses_no_item() {
    let site = Site::start(true);
    site.fill_carts(|| {
        for ms in [400, 700, 1_000, 1_500, 2_500, 5_000] {
            run_for(Duration::from_secs(1));
            site.cluster.cut_off(VICTIM).unwrap();
            run_for(Duration::from_millis(ms));
            site.cluster.heal_network().unwrap();
            site.cluster.wait_for_full_copies().unwrap();
        }
    });
}

#[test]
fn a_node_that_is_cut_off_signs_nobody_out_and_undoes_no_logout() {
    let site = Site::start(true);
    site.expect(0, "SET leaves ada", "OK");
    site.fill_carts(|| {
        site.cluster.cut_off(VICTIM).unwrap();
        site.expect(0, "SET arrives bob", "OK");
        site.expect(1, "DEL leaves", "1");
        let is_alone = || {
            for command in ["GET arrives", "GET leaves"] {
                let reply = site.run(VICTIM, command);
                assert!(reply.is_error("LOADING"), "{command}: {reply}");
            }
            members(&site.cluster.status(VICTIM).unwrap()).len() == 1
        };
        wait_until("the node goes on as a cluster of its own", is_alone).unwrap();
        assert!(site.health(VICTIM).contains("has no quorum"), "{}", site.health(VICTIM));
        site.cluster.heal_network().unwrap();
        site.cluster.wait_for_full_copies().unwrap();
    });
    site.expect(VICTIM, "MGET arrives leaves", "[bob nil]");
}

#[test]
fn the_last_node_goes_on_if_the_ports_of_the_others_are_closed() {
    let mut site = Site::start(false);
    site.cluster.kill_together(&[1, 2]).unwrap();
    let is_alone = || {
        site.expect(0, "SET cart 1", "OK");
        assert!(!site.health(0).contains("stopped serving"), "{}", site.health(0));
        members(&site.cluster.status(0).unwrap()).len() == 1
    };
    wait_until("the node goes on as a cluster of its own", is_alone).unwrap();
}

#[test]
fn an_operator_ends_the_withdrawal_of_the_last_node() {
    let mut site = Site::start(true);
    site.expect(0, "SET cart 1", "OK");
    site.cluster.kill_together(&[1, 2]).unwrap();
    wait_until("the node withdraws", || site.health(0).contains("members recover")).unwrap();
    site.cluster.operate(0, &["members", "recover", "--yes"]).unwrap();
    wait_until("the node returns", || site.health(0).starts_with("ok")).unwrap();
    site.expect(0, "GET cart", "1");
    site.expect(0, "SET cart 2", "OK");
}
