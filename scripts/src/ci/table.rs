//! All checks of the project. `.ci/run` and the GitHub workflows choose among them by name.
//!
//! Most of the time is compilation. A new step should select packages as the tests do (`--workspace`
//! and a test or an example): with `-p`, dependencies get other features and are built again.

/// Steps that run one after another.
pub(super) struct Job {
    pub(super) name: &'static str,
    /// The time limit of each step. It covers a build from cold, and only ends a step that hangs.
    pub(super) step_minutes_max: u64,
    /// The steps have no timeouts inside, so they run at the lowest priority beside the other jobs,
    /// in the time that tests of real processes spend waiting.
    pub(super) uses_spare_time: bool,
    /// The name of each step, and its command for bash in the root folder. If a check cannot run, the
    /// command prints a line `skipped REASON` and exits with status 77.
    pub(super) steps: &'static [(&'static str, &'static str)],
}

#[rustfmt::skip]
pub(super) const JOBS: &[Job] = &[
    Job { name: "lint", step_minutes_max: 30, uses_spare_time: false, steps: &[
        ("fmt", "cargo fmt --all --check"),
        ("clippy", "cargo clippy --workspace --all-targets --keep-going -- -D warnings"),
        ("tidy", "cargo x tidy"),
        // With an example, the dependencies get the features that clippy has checked.
        ("docs", "RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --lib --example counter"),
        ("shellcheck", "git ls-files -z --cached --others --exclude-standard '*.sh' .ci/run \
            | xargs -0 shellcheck"),
        ("ruff", "ruff check --no-cache ."),
        // The step `java` lints the manager. The probe needs deprecated methods to run on Tomcat 9.
        ("javac", "git ls-files -z --cached --others --exclude-standard \
            'cluster-tests/applications/*.java' \
            | xargs -0 javac -Xlint:all,-classfile,-path,-deprecation -Werror -encoding UTF-8 \
            -cp '/usr/share/tomcat10/lib/*:/usr/share/tomcat10/bin/*' \
            -d \"${CARGO_TARGET_DIR:-target}/ci/classes\""),
        ("actionlint", "actionlint"),
        ("chart", "bash scripts/chart.sh"),
        ("package", "bash scripts/packaging/crates.sh --no-verify --quiet"),
        ("licences", "cargo deny check licenses bans sources"),
        // An old copy of the database would miss the advisories that matter most.
        ("advisories", "cargo deny --version; \
            cargo deny fetch db || { echo 'skipped advisories: cannot download the database'; exit 77; }; \
            cargo deny check advisories"),
    ] },
    Job { name: "test", step_minutes_max: 30, uses_spare_time: false, steps: &[
        ("fast-tests", "cargo test --workspace --no-fail-fast"),
        // `campaigns` has the skipped tests. A selection of packages would change the features.
        ("ignored-tests", "cargo test --workspace --tests --no-fail-fast -- --ignored \
            --skip explorer:: --skip flood:: --skip storms:: \
            --skip a_seed_repeats_a_run --skip a_violation_fails_and_names_its_run"),
        ("processes", "cargo test --workspace --test cluster"),
        ("java", "bash scripts/tomcat.sh"),
    ] },
    // A step may get almost no processor until the other jobs have ended, so its limit covers them.
    Job { name: "simulate", step_minutes_max: 75, uses_spare_time: true, steps: &[
        ("campaigns", "cargo x campaigns"),
        ("replicas", "cargo x cluster-sim"),
        ("rules-off", "cargo x cluster-sim --mutants"),
        ("storms", "cargo x cluster-sim storm --from 1 --seeds 5"),
        ("key-storms", "cargo x cluster-sim keys-storm --from 1 --seeds 10"),
        ("costs", "cargo x cluster-sim costs"),
        // One kind of storm that notices a missing rule is enough.
        ("mutants", "cargo x mutants --each 1"),
        ("explore", "cargo x explore --depth 4"),
        ("determinism", "cargo x determinism"),
    ] },
    Job { name: "system", step_minutes_max: 30, uses_spare_time: false, steps: &[
        ("compat", "cargo x compat"),
        ("cluster", "cargo x cluster --quick --fault-seconds 6"),
        ("tomcat", "cargo x cluster --scenario tomcat --mode all-to-all --quick"),
        ("tomcat-probe", "cargo x cluster --scenario tomcat-probe --mode all-to-all"),
        ("chaos", "cargo x chaos --minutes 1 --seed 7"),
        ("browser", "cargo x browser"),
        // These two build what users get: without the features of the tests, each with its own
        // provider of cryptography.
        ("compose", "cargo x compose test"),
        ("embed", "cargo x embed"),
    ] },
    Job { name: "msrv", step_minutes_max: 60, uses_spare_time: false, steps: &[
        ("systems", "cargo x systems"),
    ] },
    Job { name: "long", step_minutes_max: 350, uses_spare_time: false, steps: &[
        // The build takes minutes, and another compiler gives other figures.
        ("gate", "grep -qxF \"$(rustc -V), $(rustc --print host-tuple)\" cluster-tests/bench/record.txt \
            || { echo 'skipped gate: cluster-tests/bench/record.txt names another compiler'; exit 77; }; \
            cargo x bench gate"),
        ("package-long", "bash scripts/packaging/crates.sh"),
        ("floors", "bash scripts/floors.sh"),
        ("newest", "bash scripts/newest.sh"),
        ("sim-fixed", "cargo x protocol-sim --seeds 10000"),
        ("sim-five", "cargo x protocol-sim --seeds 1000 --nodes 5"),
        ("sim-all", "cargo x protocol-sim --seeds 10000 --mode all-to-all"),
        ("sim-backup", "cargo x protocol-sim --seeds 10000 --mode primary-backup"),
        ("replicas-long", "cargo x cluster-sim --seeds 20"),
        ("storms-long", "cargo x cluster-sim storm --seeds 2000"),
        ("key-storms-long", "cargo x cluster-sim keys-storm --seeds 300"),
        ("misconfigurations", "cargo x cluster-sim misconfigurations --seeds 300"),
        ("deployments", "cargo x cluster-sim deployments deployments-port --seeds 300"),
        ("costs-long", "first=$(date +%s); echo \"seed $first\"; cargo x cluster-sim costs --from \"$first\""),
        // Seeds that no earlier run has had.
        ("fresh-seeds", "first=$(date +%s); echo \"first seed $first\"; \
            cargo x cluster-sim --drawn --from \"$first\" --seeds 100"),
        ("flood", "cargo test --release -p protocol-sim --test simulator five_million -- --ignored"),
        ("explore-long", "cargo x explore"),
        ("mutants-long", "cargo x mutants"),
        ("mutant-tests", "cargo x mutant-tests"),
        ("cluster-long", "cargo x cluster"),
        ("tomcat-long", "cargo x cluster --scenario tomcat --mode all-to-all"),
        ("chaos-long", "cargo x chaos --minutes 30"),
        ("redis", "RESP_COMMANDS=100000 cargo test --workspace --test program like_redis -- --ignored"),
        ("stores", "STORE_OPERATIONS=4 cargo test --workspace --test http sequences -- --include-ignored"),
        ("recipes", "cargo x recipes"),
        ("applications", "cargo x applications"),
        ("platforms", "cargo x platforms"),
        ("compose-long", "cargo x compose test --full"),
        ("embed-long", "cargo x embed --long"),
        ("embed-frameworks", "cargo x embed --frameworks"),
    ] },
];
