//! Two tabs share a session. What the visitor changes in one is no loss in the other.

use anyhow::Result;
use processes::webdriver::Tab;

use super::visitor::Visitor;

/// Keeps from the page that it is in front again, as if it had been visible all the time.
const HIDE_FOCUS: &str = "
    for (const type of ['focus', 'visibilitychange']) {
        addEventListener(type, (event) => event.stopImmediatePropagation(), true);
    }";

/// Begins with a signed-in visitor, and ends with one who has a cart.
pub(super) fn test(visitor: &Visitor) -> Result<()> {
    let first = visitor.browser.tab()?;
    let second = visitor.browser.open_tab()?;
    visitor.open_demo()?;
    let tabs = Tabs { visitor, first, second };
    tabs.log_out_in_the_other()?;
    visitor.browser.run(HIDE_FOCUS)?;
    tabs.log_in_in_the_other()?;
    tabs.remove_in_the_other()?;
    tabs.remove_during_a_full_stop()?;
    visitor.open_demo()?;
    println!("  two tabs: each shows the changes of the other, and takes none for a loss");
    Ok(())
}

struct Tabs<'a> {
    visitor: &'a Visitor,
    first: Tab,
    second: Tab,
}

impl Tabs<'_> {
    /// Acts in the second tab, and returns to the first.
    fn in_the_other(&self, act: impl FnOnce(&Visitor) -> Result<()>) -> Result<()> {
        self.visitor.browser.switch_to(&self.second)?;
        act(self.visitor)?;
        self.visitor.browser.switch_to(&self.first)
    }

    fn log_out_in_the_other(&self) -> Result<()> {
        self.in_the_other(Visitor::log_out)?;
        self.visitor.wait_for_words("#answer", "Not signed in")
    }

    fn log_in_in_the_other(&self) -> Result<()> {
        self.in_the_other(|visitor| visitor.log_in("grace"))?;
        self.visitor.add("milk")?;
        self.visitor.wait_for_text("#signed-in", "grace")
    }

    fn remove_in_the_other(&self) -> Result<()> {
        self.visitor.add("tea")?;
        self.in_the_other(|visitor| visitor.remove("milk"))?;
        self.visitor.press("#kill")?;
        self.visitor.expect_result("Still signed in, cart intact")?;
        self.visitor.start_dead_nodes()
    }

    /// The kill comes a second after the click, and must not undo the removal either.
    fn remove_during_a_full_stop(&self) -> Result<()> {
        self.visitor.add("milk")?;
        self.visitor.browser.run(
            "document.querySelector('#full-stop').click();
            document.querySelector('[title=\"Remove milk\"]').click();",
        )?;
        self.visitor.expect_result("Still signed in, cart intact")?;
        self.visitor.wait_for_words("#answer", "1 item in your cart")?;
        self.visitor.wait_for_all_nodes("up")
    }
}
