//! `cargo x cluster-sim`.

fn main() -> anyhow::Result<()> {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    return cluster_sim::main();
    #[cfg(not(all(target_os = "linux", target_env = "gnu")))]
    anyhow::bail!("this simulator needs Linux with glibc; run it in a container");
}
