//! Checks that what worked with a release still works: programs, interfaces and files.
//! The scenario `upgrade` does the same for running clusters.

mod files;
mod interfaces;
mod programs;
mod release;

pub use files::{check as check_files, check_recorded as check_recorded_files};
pub use interfaces::check as check_interfaces;
pub use programs::check as check_programs;
pub use release::Release;
