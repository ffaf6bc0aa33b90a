//! Names for the containers and images of one scenario, and their removal.

use std::path::Path;

use anyhow::Result;

use super::engine::{Engine, LABEL};
use super::image::path_text;

/// Dropping this removes the containers, networks, volumes and images that have its name.
pub(super) struct Scope<'e> {
    engine: &'e Engine,
    name: String,
}

impl<'e> Scope<'e> {
    pub(super) fn new(engine: &'e Engine) -> Self {
        Self { engine, name: super::new_project_name() }
    }

    /// Also the name of a Compose project.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn name_of(&self, part: &str) -> String {
        format!("{}-{part}", self.name)
    }

    /// Builds an image of the folder `root` in `context`, with more lines for its Dockerfile.
    /// Returns its name.
    pub(super) fn build_image(&self, part: &str, context: &Path, lines: &str) -> Result<String> {
        let dockerfile = format!("FROM scratch\nLABEL {LABEL}\nCOPY root /\n{lines}\n");
        std::fs::write(context.join("Dockerfile"), dockerfile)?;
        let image = self.name_of(part);
        self.engine.docker(&["build", "-q", "-t", &image, path_text(context)?])?;
        Ok(image)
    }

    fn remove(&self) -> Result<()> {
        self.engine.remove(&self.name)?;
        // Those of recipes have no label: to add one, Compose 1 replaces their whole definition.
        let named = format!("name={}", self.name);
        for volume in self.engine.docker(&["volume", "ls", "-q", "--filter", &named])?.lines() {
            self.engine.docker(&["volume", "rm", volume])?;
        }
        let ours = format!("reference={}*", self.name);
        let list = ["images", "--filter", &ours, "--format", "{{.Repository}}:{{.Tag}}"];
        for image in self.engine.docker(&list)?.lines() {
            self.engine.docker(&["image", "rm", image])?;
        }
        self.engine.remove_old_images()
    }
}

impl Drop for Scope<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            eprintln!("{error:#}\n`cargo x compose down` removes the containers");
        }
    }
}
