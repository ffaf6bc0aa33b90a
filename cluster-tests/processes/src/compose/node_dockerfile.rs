//! Builds the image of `configs/node.Dockerfile`.
//!
//! No image can be pulled, and a second compilation would take minutes. So the base image is made
//! from the programs of this machine, and its `cargo` only names the program that the same script
//! has built outside.

use anyhow::Result;

use super::engine::Engine;
use super::image::{BuildFolders, compile_node, copy, copy_installed, path_text, write_script};
use super::scope::Scope;

/// What the build needs of the repository, apart from the Rust code.
const SOURCES: [&str; 4] =
    ["Cargo.toml", DOCKERFILE, "scripts/packaging/static.sh", "scripts/packaging/resolver.c"];

const DOCKERFILE: &str = "configs/node.Dockerfile";

const CARGO: &str = r#"#!/bin/sh
test "$1 $2 $3 $4" = "rustc --locked --profile dist" -a -f Cargo.toml &&
    echo '{"executable":"/built/replica-node"}'
"#;

/// Returns the name of the image.
pub(super) fn build(engine: &Engine, scope: &Scope<'_>, folders: &BuildFolders) -> Result<String> {
    let base = tempfile::tempdir()?;
    let root = base.path().join("root");
    copy_installed(&["sh", "cp", "dirname", "mkdir", "sed", "sha256sum"], &root)?;
    write_script(&root.join("bin/cargo"), CARGO)?;
    compile_node(folders, &root.join("built"))?;
    let argument = format!("BUILD_IMAGE={}", scope.build_image("rust", base.path(), "")?);

    let clone = tempfile::tempdir()?;
    for file in SOURCES {
        copy(&folders.source(file), &clone.path().join(file))?;
    }
    let image = scope.name_of("node");
    let dockerfile = clone.path().join(DOCKERFILE);
    let options = ["-t", &image, "--build-arg", &argument, "-f", path_text(&dockerfile)?];
    engine.docker(&[&["build", "-q"], &options[..], &[path_text(clone.path())?]].concat())?;
    Ok(image)
}
