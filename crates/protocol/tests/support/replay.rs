//! Replays committed inputs of fuzz targets, without a fuzzer and on any toolchain. Also used by
//! the corpora of other crates.

use std::path::Path;

/// Runs every input of a folder and returns their number.
#[allow(clippy::disallowed_methods, reason = "the corpus is a folder of files")]
pub(crate) fn replay(folder: impl AsRef<Path>, run: fn(&[u8])) -> usize {
    let mut files: Vec<_> = std::fs::read_dir(folder)
        .expect("the folder of inputs")
        .map(|entry| entry.expect("an input").path())
        .collect();
    files.sort();
    for file in &files {
        println!("{}", file.display());
        run(&std::fs::read(file).expect("an input"));
    }
    files.len()
}
