//! Where the configuration of a node comes from.

use std::fmt;
use std::path::Path;

use replica::Config;
use replica::config::ConfigError;

use crate::cert::NODE_CONFIG;

/// `Display` names it in messages.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    /// A file, which variables override; `None` if there are only variables.
    pub(crate) file: Option<&'a Path>,
}

impl<'a> Source<'a> {
    /// `given` is the argument of `--config`.
    pub(crate) fn of(given: Option<&'a Path>) -> Self {
        let default = Path::new(NODE_CONFIG);
        // A file that exists but cannot be read must cause an error, also a dangling link.
        let found = || default.symlink_metadata().is_ok().then_some(default);
        Self { file: given.or_else(found) }
    }

    pub(super) fn load(self) -> Result<Loaded, ConfigError> {
        let path = self.file;
        if let Some(config) = Config::load_if_alone(path)? {
            return Ok(Loaded { config, is_alone: true });
        }
        Ok(Loaded { config: path.map_or_else(Config::from_env, Config::load)?, is_alone: false })
    }
}

pub(super) struct Loaded {
    pub(super) config: Config,
    /// The node has a Redis port and no cluster, so it needs no secret or certificate.
    pub(super) is_alone: bool,
}

impl fmt::Display for Source<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.file {
            Some(path) => write!(f, "{}", path.display()),
            None => f.write_str("the environment"),
        }
    }
}
