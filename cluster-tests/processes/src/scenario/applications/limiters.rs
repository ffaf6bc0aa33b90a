//! Real rate limiters with a limit of 100, on the nodes and on a Redis.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Barrier;

use anyhow::{Result, anyhow, ensure};

use super::NODES;
use crate::applications::{Application, Instances, ROOT, tools};
use crate::client::Client;
use crate::redis::Redis;
use crate::scenario::{ScenarioReport, ScenarioRun};

const LIMIT: usize = 100;
const ATTEMPTS: usize = 130;

/// Requests that call `incr` of django-redis at once.
const ADDITIONS: usize = 120;

/// How many parallel attempts a limiter may let pass.
#[derive(Clone, Copy)]
enum Passes {
    /// It decides in a script, under a lock, or by the reply of `INCR`.
    Limit,
    /// It may miss one attempt of each other instance.
    OneMorePerNode,
    /// It reads first and counts later, so parallel attempts pass on Redis too.
    Any,
}

/// A program in `applications/limiters`.
struct Program {
    file: &'static str,
    /// It runs if this application is chosen.
    chosen_with: Application,
    routes: &'static [(&'static str, Passes)],
}

const PROGRAMS: [Program; 7] = [
    Program {
        file: "flask_limits.py",
        chosen_with: Application::Flask,
        routes: &[
            ("flask-limiter", Passes::Limit),
            ("flask-limiter-sliding", Passes::Limit),
            ("redis-py-lock", Passes::Limit),
        ],
    },
    Program {
        file: "fastapi_limits.py",
        chosen_with: Application::Flask,
        // fastapi-limiter reads the clock before its script, which then ignores later attempts that
        // have overtaken it, also on Redis. Each instance sends one script at a time.
        routes: &[("slowapi", Passes::Limit), ("fastapi-limiter", Passes::OneMorePerNode)],
    },
    Program {
        file: "django_limits.py",
        chosen_with: Application::DjangoRedis,
        routes: &[("django-ratelimit", Passes::Limit), ("django-axes", Passes::Any)],
    },
    Program {
        file: "laravel_limits.php",
        chosen_with: Application::Laravel,
        routes: &[("laravel-throttle", Passes::Limit), ("laravel-rate-limiter", Passes::Any)],
    },
    Program {
        file: "symfony_limits.php",
        chosen_with: Application::Symfony,
        routes: &[("symfony-rate-limiter", Passes::Limit)],
    },
    Program {
        file: "rack_limits.rb",
        chosen_with: Application::Rails,
        // With the cache of Rails, each attempt that finds no counter sets it to 1.
        routes: &[("rack-attack", Passes::Any)],
    },
    Program {
        file: "rack_redis_limits.rb",
        chosen_with: Application::Rails,
        routes: &[("rack-attack-redis", Passes::Limit)],
    },
];

/// `ports` are those of running nodes.
pub(super) fn check_all(
    run: &ScenarioRun<'_>,
    ports: &[SocketAddr],
    report: &mut ScenarioReport,
) -> Result<()> {
    let chosen = &run.settings.options.applications;
    let redis = Redis::start(&[])?;
    let stores = [("Redis", &[redis.address; NODES][..]), (run.settings.mode.name(), ports)];
    for program in &PROGRAMS {
        if !chosen.is_empty() && !chosen.contains(&program.chosen_with) {
            continue;
        }
        run.status.step(program.file);
        for (store, addresses) in stores {
            let instances = Instances::start(addresses, |http, _| program.command(http))?;
            match program.check(&instances.addresses) {
                Ok(note) => report.note(format!("{store}: {note}")),
                Err(error) => {
                    report.fail(format!("{store}: {error:#}\nits log:\n{}", instances.errors()));
                }
            }
        }
    }
    Ok(())
}

impl Program {
    fn command(&self, http: SocketAddr) -> Command {
        let mut command;
        if self.file.ends_with(".py") {
            command = Command::new(tools().join("python/bin/python"));
        } else if self.file.ends_with(".php") {
            command = Command::new("php");
            command.args(["-d", "error_log=/dev/stderr", "-q", "-S", &http.to_string()]);
        } else {
            command = Command::new("ruby");
        }
        command.arg(format!("{ROOT}/applications/limiters/{}", self.file));
        command
    }

    /// Returns what it has counted.
    fn check(&self, sites: &[SocketAddr]) -> Result<String> {
        let mut notes = Vec::new();
        for (route, passes) in self.routes {
            let mut passed = 0;
            for site in sites.iter().cycle().take(ATTEMPTS) {
                passed += usize::from(attempt(*site, route, "in-turn")?);
            }
            ensure!(passed == LIMIT, "{route} lets {passed} attempts pass, one after the other");

            let results = at_once(sites, ATTEMPTS, |site| attempt(site, route, "at-once"))?;
            let passed = results.into_iter().filter(|has_passed| *has_passed).count();
            let passed_max = match passes {
                Passes::Limit => LIMIT,
                Passes::OneMorePerNode => LIMIT + NODES - 1,
                Passes::Any => ATTEMPTS,
            };
            let note = format!("{route} lets {passed} of {ATTEMPTS} parallel attempts pass");
            ensure!((LIMIT..=passed_max).contains(&passed), note);
            notes.push(note);
        }
        if self.chosen_with == Application::DjangoRedis {
            let add = |site| Ok(Client::new().get_ok(site, "/django-incr")?.body.parse()?);
            let mut counts: Vec<usize> = at_once(sites, ADDITIONS, add)?;
            counts.sort_unstable();
            ensure!(counts == Vec::from_iter(1..=ADDITIONS), "incr answers {counts:?}");
            notes.push(format!("{ADDITIONS} parallel incr count to {ADDITIONS}"));
        }
        Ok(notes.join("; "))
    }
}

/// True if the attempt has passed the limiter.
fn attempt(site: SocketAddr, route: &str, user: &str) -> Result<bool> {
    let answer = Client::new().get(site, &format!("/{route}?user={route}-{user}"))?;
    ensure!(matches!(answer.status, 200 | 429), "{route} answers {}", answer.status);
    Ok(answer.status == 200)
}

/// Sends `count` requests at the same moment, spread over the sites.
fn at_once<T: Send>(
    sites: &[SocketAddr],
    count: usize,
    request: impl Fn(SocketAddr) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let start = Barrier::new(count);
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for site in sites.iter().cycle().take(count) {
            threads.push(scope.spawn(|| {
                start.wait();
                request(*site)
            }));
        }
        let mut results = Vec::new();
        for thread in threads {
            results.push(thread.join().map_err(|_| anyhow!("a request has panicked"))??);
        }
        Ok(results)
    })
}
