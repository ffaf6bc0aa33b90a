//! The protocol under the simulator. `cargo x ci campaigns` runs the long campaigns, with optimisation.

mod explorer;
mod flood;
mod storms;
