//! Requests wait for a paused node, while their users go on elsewhere.
// Tests rule catch-up-after-silence (N7).

use rustix::process::Signal;
use test_support::client::Client;
use test_support::wait::wait_until;

use super::support::{MODES, Node, cluster_commands, expect, start_all};

const USERS: usize = 10;

/// What a user does before the pause, and during it. Then the waiting read, and its reply.
const STORIES: [[&str; 4]; 4] = [
    // Express fills a cart.
    ["SET sess:cart# book EX 600", "SET sess:cart# book,pen EX 600", "GET sess:cart#", "book,pen"],
    // Express renews the id after a logout, and would copy what it reads.
    ["SET sess:id# ada EX 600", "DEL sess:id#", "GET sess:id#", "nil"],
    // Spring Session fills a cart.
    ["HMSET cart# items 1", "HMSET cart# items 2", "HGETALL cart#", "[items 2]"],
    // Spring Session judges the timeout by this field.
    [
        "HMSET active# lastAccessedTime 1",
        "HMSET active# lastAccessedTime 2",
        "HGETALL active#",
        "[lastAccessedTime 2]",
    ],
];

#[test]
fn the_requests_that_have_waited_for_a_paused_node_read_nothing_old() {
    for mode in MODES {
        let nodes = start_all(&mut cluster_commands(3, mode, &[]));
        let [paused, other] = [&nodes[0], &nodes[1]];
        run_for_all_users(paused, 0);
        let mut browsers = Vec::new();
        for user in 0..USERS {
            browsers.push(Client::logged_in(paused.http, &format!("user{user}")).unwrap());
        }
        let mut connections = Vec::from_iter((0..USERS * STORIES.len()).map(|_| paused.client()));

        paused.process.pause().unwrap();
        wait_until("the paused node is removed", || other.metric("replica_members") == 2).unwrap();
        run_for_all_users(other, 1);
        let mut pages = Vec::new();
        for mut browser in browsers {
            pages.push(browser.start_get(paused.http, "/count").unwrap());
            browser.get_ok(other.http, "/logout").unwrap();
        }
        for (number, connection) in connections.iter_mut().enumerate() {
            let read = STORIES[number / USERS][2].replace('#', &(number % USERS).to_string());
            connection.send(read.split(' ')).unwrap();
        }

        paused.process.signal(Signal::CONT).unwrap();
        for (number, connection) in connections.iter_mut().enumerate() {
            let [_, _, read, reply] = STORIES[number / USERS];
            assert_eq!(connection.read().unwrap().to_string(), reply, "{mode}: {read}");
        }
        for page in pages {
            let response = page.finish().unwrap();
            assert!(response.starts_with("HTTP/1.1 401"), "{mode}: {response}");
        }
    }
}

/// Runs this step of each story.
fn run_for_all_users(node: &Node, step: usize) {
    let mut client = node.client();
    for story in STORIES {
        for user in 0..USERS {
            let command = story[step].replace('#', &user.to_string());
            expect(&mut client, &[(&command, if command.starts_with("DEL") { "1" } else { "OK" })]);
        }
    }
}
