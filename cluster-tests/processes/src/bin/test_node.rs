//! `replica-node`, built together with the tests.

fn main() -> std::process::ExitCode {
    node::main()
}
