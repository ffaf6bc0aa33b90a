//! The faults of machines, as a program that uses only `std` notices them.

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod cases;

fn main() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    cases::run().expect("the folder for temporary files works");
}
