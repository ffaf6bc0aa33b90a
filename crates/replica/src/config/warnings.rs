//! Settings with which a node starts, although they do not do what their author expects.

use std::path::Path;

use transport::exposed_permissions;

use super::error::{Fault, Problem};
use super::source::{Layers, Text, is_variable, variable, variable_problem};
use super::{Address, Config, Memory, cluster, limits, memory, resp, secret};

/// The file that `replica-node` reads without being asked. The library does not.
const USUAL_FILE: &str = "node.toml";

pub(crate) const EMPTY_SEEDS: &str = "REPLICA__CLUSTER__SEEDS is empty, so this node looks for no \
    other node: set cluster.seeds to a DNS name of all nodes, or for a single node to its own address";

impl Config {
    /// One line for each doubtful setting, with its remedy. A start logs them.
    #[doc(hidden)]
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.unread.clone();
        warnings.extend(misspelled_variables(&self.layers).iter().map(Problem::to_string));
        warnings.extend(self.cluster.seeds.iter().filter_map(srv_seed));
        warnings.extend(self.missing_memory());
        for key in [secret::SECRET_FILE, secret::RETIRED_FILE, resp::PASSWORD_FILE] {
            warnings.extend(self.exposed_file(key));
        }
        if self.has_empty_seeds_variable() {
            warnings.push(EMPTY_SEEDS.to_owned());
        }
        warnings
    }

    /// A template whose value is missing gives an empty variable. In a file, `[]` is deliberate.
    pub(crate) fn has_empty_seeds_variable(&self) -> bool {
        self.cluster.seeds.is_empty() && self.layers.find(cluster::SEEDS).is_some_and(is_variable)
    }

    fn missing_memory(&self) -> Option<String> {
        let Memory::Bytes(bytes) = self.limits.memory else { return None };
        let granted = memory::granted_here().filter(|granted| bytes > *granted)?;
        let fault = Fault::Contradiction {
            relation: "is more than",
            other: format!("the {} MiB of this machine or container", granted >> 20),
            remedy: "lower it or use \"auto\", or the system kills the node when it fills up",
        };
        Some(self.warning(limits::MEMORY, fault))
    }

    fn exposed_file(&self, key: &str) -> Option<String> {
        let path = self.layers.resolve(key, &self.layers.find(key)?.to_string());
        let permissions = exposed_permissions(&path.metadata().ok()?)?;
        let warning = self.warning(key, Fault::Exposed { path, permissions });
        Some(format!("{warning} (in Kubernetes, set defaultMode: 0440 and fsGroup)"))
    }

    fn warning(&self, key: &str, fault: Fault) -> String {
        self.layers.problem(key, self.layers.shown(key), fault).to_string()
    }

    /// For a node alone, which reads neither the environment nor a file.
    #[cfg(feature = "local")]
    pub(crate) fn note_unread_settings(&mut self) {
        let known: Vec<String> = Self::keys().iter().map(|key| variable(key)).collect();
        let mut names: Vec<String> = std::env::vars_os()
            .filter_map(|(name, _)| name.into_string().ok())
            .filter(|name| known.iter().any(|known| has_same_words(known, name)))
            .collect();
        names.sort();
        if !names.is_empty() {
            self.unread.push(format!(
                "ignoring {}: Replica::local reads no variables; pass settings to \
                 Replica::local_with, or use Replica::start(Config::from_env()?)",
                names.join(", ")
            ));
        }
        self.unread.extend(unread_file());
    }
}

/// A warning if the working directory has a configuration. The file may belong to another program,
/// so it counts only with one of our keys.
pub(super) fn unread_file() -> Option<String> {
    let layers = Layers::new(&[Text::read(Path::new(USUAL_FILE)).ok()?], []).ok()?;
    let key = Config::keys().into_iter().find(|key| layers.find(key).is_some())?;
    Some(format!(
        "ignoring {USUAL_FILE}, which sets {key}: this program reads no file; use \
         Replica::start(Config::load({USUAL_FILE:?})?)"
    ))
}

/// Variables that would set a key if they had the right underscores.
pub(super) fn misspelled_variables(layers: &Layers) -> Vec<Problem> {
    let problem = |name: &String| {
        let key = Config::keys().into_iter().find(|key| has_same_words(&variable(key), name))?;
        // A script may pass its own variable on under the right name.
        if layers.find(&key).is_some_and(is_variable) {
            return None;
        }
        let fault = Fault::Underscores { variable: variable(&key) };
        Some(variable_problem(name.clone(), String::new(), fault))
    };
    layers.similar_variables().iter().filter_map(problem).collect()
}

fn has_same_words(one: &str, other: &str) -> bool {
    one.replace('_', "").eq_ignore_ascii_case(&other.replace('_', ""))
}

/// Such a name is not refused, because some name servers also give it addresses.
fn srv_seed(seed: &Address) -> Option<String> {
    let (_service, rest) = seed.host().strip_prefix('_')?.split_once('.')?;
    let (_protocol, host) = rest.strip_prefix('_')?.split_once('.')?;
    Some(format!(
        "{}: {} is an SRV name, but nodes look up only A and AAAA records; use a host name and a \
         port, such as \"{host}:{}\"",
        cluster::SEEDS,
        seed.host(),
        seed.port()
    ))
}
