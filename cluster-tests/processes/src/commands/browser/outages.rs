//! What the page says while no node serves the visitor, and after the end of the demo.

use std::time::Duration;

use anyhow::Result;
use processes::wait::{TIMEOUT, wait_for, wait_for_within};

use super::visitor::{NODES, Visitor};

const RESTARTED: &str = "The demo was restarted: reload the page.";

/// Asks which nodes have the session. The picture may still show those from before the login.
const HOLDERS: &str = "return findHolders().then(() => [...state.holders])";

/// Needs a signed-in visitor with a cart.
pub(super) fn test(visitor: &Visitor) -> Result<()> {
    visitor.wait_until_offered("#kill")?;
    visitor.press("#full-stop")?;
    expect_session_back(visitor)?;
    visitor.save_screenshot("wide-restored")?;

    kill_one_by_one(visitor)?;
    visitor.press("#node-n1 .restart")?;
    visitor.wait_for_words("#banner span", "Start n2 and n3.")?;
    visitor.save_screenshot("wide-waiting")?;
    visitor.press("#start")?;
    expect_session_back(visitor)?;

    kill_one_by_one(visitor)?;
    visitor.open_demo()?;
    visitor.wait_for_text("#banner strong", "All nodes are dead.")?;
    visitor.save_screenshot("wide-all-dead")?;
    visitor.press("#full-stop")?;
    expect_session_back(visitor)?;
    println!("  all nodes were killed, three times: nothing was lost");
    pause_all_nodes(visitor)
}

fn kill_one_by_one(visitor: &Visitor) -> Result<()> {
    for node in NODES {
        let button = format!("#node-{node} .kill");
        visitor.press(&button)?;
        visitor.wait_for_state(node, "dead")?;
        visitor.expect_focus(&button)?;
    }
    visitor.wait_for_text("#banner strong", "All nodes are dead.")
}

fn expect_session_back(visitor: &Visitor) -> Result<()> {
    visitor.expect_result("Still signed in, cart intact")?;
    visitor.wait_for_words("#banner span", "All nodes were killed")?;
    visitor.wait_for_all_nodes("up")?;
    visitor.wait_for_copies()
}

fn pause_all_nodes(visitor: &Visitor) -> Result<()> {
    let press_all = |state| {
        for node in NODES {
            visitor.press(&format!("#node-{node} .pause"))?;
        }
        visitor.wait_for_all_nodes(state)
    };
    press_all("paused")?;
    visitor.press("#visit button")?;
    visitor.wait_for_text("#banner strong", "No node is available.")?;
    visitor.wait_for_words("#banner span", "Resume n1, n2 and n3.")?;
    press_all("up")?;
    visitor.wait_for_text("#banner strong", "Your last change was not confirmed.")?;
    println!("  all nodes were paused: the page notices their return");
    Ok(())
}

pub(super) fn see_the_end_of_the_demo(visitor: &Visitor) -> Result<()> {
    visitor.wait_for_words("#notice", "The demo has ended")?;
    visitor.wait_for_all_nodes("dead")?;
    visitor.save_screenshot("wide-ended")
}

pub(super) fn see_the_restart_of_the_demo(visitor: &Visitor) -> Result<()> {
    visitor.wait_for_text("#notice", RESTARTED)?;
    visitor.press("#full-stop")?;
    visitor.wait_for_text("#banner strong", RESTARTED)?;
    visitor.save_screenshot("wide-restarted")?;
    visitor.open_demo()?;
    visitor.wait_for_all_nodes("up")?;
    visitor.wait_for_words("#cart", "bread")?;
    println!("  the demo has ended and was restarted: the page says so, and works after a reload");
    Ok(())
}

/// Needs a demo in `primary-backup`.
pub(super) fn kill_both_copies(visitor: &Visitor) -> Result<()> {
    visitor.wait_for_words("header", "The mode is primary-backup")?;
    let holders = wait_for("two nodes have the session", || {
        let holders: Vec<String> =
            serde_json::from_value(visitor.browser.run(HOLDERS).ok()?).ok()?;
        (holders.len() == 2).then_some(holders)
    })?;
    // At once, before the third node gets a copy.
    let click = |node| format!("document.querySelector('#node-{node} .kill').click();");
    visitor.browser.run(&holders.iter().map(click).collect::<String>())?;
    visitor.wait_for_words("#banner span", "both copies were killed. Start n")?;
    // The third node first waits for their return.
    wait_for_within("the session is given up", 3 * TIMEOUT, Duration::from_secs(1), || {
        visitor.banner().ok().filter(|banner| banner.contains("ow on n"))
    })?;
    visitor.expect_result("Lost: your sign-in")?;
    visitor.wait_for_words("#banner span", "both copies were killed")?;
    visitor.save_screenshot("wide-lost")?;
    println!("  primary-backup: the page reports a real loss, and its cause");
    Ok(())
}
