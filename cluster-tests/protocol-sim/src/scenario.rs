//! The parameters of a run: size, length, faults.

use clap::ValueEnum;

use crate::fault::FaultKind;

/// Who decides which nodes are members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Views {
    /// The configuration: a fixed set of nodes, and every member owns every slot.
    Fixed,
    /// A membership log; at first every member owns every slot.
    #[value(name = "all-to-all")]
    AgreedAll,
    /// A membership log; at first one to four members own each slot.
    #[value(name = "primary-backup")]
    AgreedBackups,
}

/// The name of a value on the command line.
#[must_use]
pub fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}

/// The parameters from which a seed draws its run.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// Who decides which nodes are members.
    pub views: Views,
    /// Number of nodes. With agreed views, the seed draws from three up to this number.
    pub nodes: usize,
    /// Number of browsers, each with at most one session at a time.
    pub clients: usize,
    /// Requests per simulated second, over all clients.
    pub requests_per_second: u64,
    /// Length of the storm, in simulated milliseconds.
    pub storm_ms: u64,
    /// Faults that a seed may draw.
    pub faults: Vec<FaultKind>,
    /// True if nodes repeat a request only after a barrier, as they do over QUIC (rule B7).
    pub barriers: bool,
    /// True to record a trace of all events.
    pub trace: bool,
}

impl Default for Scenario {
    /// The standard storm with a fixed view.
    fn default() -> Self {
        Self {
            views: Views::Fixed,
            nodes: 3,
            clients: 200,
            requests_per_second: 50,
            storm_ms: 60_000,
            faults: FaultKind::possible(Views::Fixed),
            barriers: false,
            trace: false,
        }
    }
}

impl Scenario {
    /// The standard storm with these views. With agreed views it is shorter and smaller, because
    /// there are more random choices and therefore more seeds to run.
    #[must_use]
    pub fn of(views: Views) -> Self {
        if views == Views::Fixed {
            return Self::default();
        }
        Self {
            views,
            nodes: 7,
            clients: 40,
            requests_per_second: 30,
            storm_ms: 25_000,
            faults: FaultKind::possible(views),
            ..Self::default()
        }
    }

    /// The command that repeats the run of this seed.
    #[must_use]
    pub fn command(&self, seed: u64) -> String {
        let views = name_of(&self.views);
        let nodes = self.nodes;
        let mut command =
            format!("cargo x protocol-sim --seed {seed} --mode {views} --nodes {nodes}");
        if self.faults != FaultKind::possible(self.views) {
            let faults: Vec<String> = self.faults.iter().map(name_of).collect();
            command.push_str(&format!(" --faults {}", faults.join(",")));
        }
        if self.barriers {
            command.push_str(" --barriers");
        }
        command
    }

    /// The number of nodes in a run.
    pub(crate) fn draw_nodes(&self, rng: &mut fastrand::Rng) -> usize {
        if !self.is_agreed() {
            return self.nodes;
        }
        rng.usize(3.min(self.nodes)..=self.nodes)
    }

    /// True if a membership log decides who is a member.
    pub(crate) fn is_agreed(&self) -> bool {
        self.views != Views::Fixed
    }
}
