//! Checks that what worked with the latest release still works: programs, interfaces and files.
//! The scenario `upgrade` does the same for running clusters.

mod files;
mod interfaces;
mod manual;
mod programs;
mod recorded;
mod release;

pub use files::check as check_files;
pub use interfaces::check as check_interfaces;
pub use programs::check as check_programs;
pub use recorded::{check as check_recorded, record};
pub(crate) use release::LATEST_RELEASE;
pub use release::Release;
