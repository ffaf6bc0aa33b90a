//! One Lua state, and the limits of the script that runs in it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use mlua::debug::DebugEvent;
use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, VmState};
use resp::{Reply, Script, script_digest};

use super::commands::Port;
use super::workers::Thread;
use super::{Limit, ScriptError, json, patterns, values};
use crate::limits::{
    IDLE_LUA_BYTES_MAX, QUICK_SCRIPT_TIME, SCRIPT_COMPUTE_TIME_MAX, SCRIPT_INSTRUCTIONS_MAX,
    SCRIPT_MEMORY_BYTES_MAX,
};
use crate::system::thread_time;

const SANDBOX: &str = include_str!("sandbox.lua");

/// The limits are checked after this many instructions, and at each call of a function: a single one
/// of the library can take long.
const INSTRUCTIONS_PER_CHECK: u32 = 100;

/// The next scripts do not wait for the compilation of a longer text. Locks and rate limiters have a
/// few kilobytes.
const BRIEF_TEXT_BYTES_MAX: usize = 8 << 10;

/// Lua takes a text for bytecode if it begins with this byte.
const BYTECODE_MARK: u8 = 0x1b;

/// What Lua raises when an allocation fails.
const OUT_OF_MEMORY: &str = "not enough memory";

/// Runs scripts, one after the other.
pub(super) struct Interpreter {
    port: PortSlot,
    meter: Rc<Meter>,
    /// `None` before the first script, and after one that has left much garbage.
    state: Option<State>,
}

/// Holds the port of the running script.
type PortSlot = Rc<RefCell<Option<Port>>>;

struct State {
    lua: Lua,
    thread: Rc<Thread>,
    /// The function that `sandbox.lua` returns.
    run_in_sandbox: Function,
    /// By digest. They count towards the memory of the state.
    compiled: BTreeMap<String, Function>,
    /// The numbers of `math.random`. Lua's own generator is shared by all threads, and begins with the
    /// same numbers on every node. `None` until the running script needs one.
    random: Rc<RefCell<Option<fastrand::Rng>>>,
}

/// What the running script has used.
pub(super) struct Meter {
    thread: Rc<Thread>,
    instructions: Cell<u32>,
    /// The [`thread_time`] after [`QUICK_SCRIPT_TIME`], moved on by the time of its commands.
    began: Cell<Option<Duration>>,
    /// It cannot reach its limit of time before this.
    safe_until: Cell<Instant>,
    /// Once this is set, every check fails. So `pcall` cannot keep the script running.
    reached: Cell<Option<Limit>>,
}

impl Interpreter {
    pub(super) fn new(thread: Rc<Thread>) -> Self {
        Self { port: Rc::default(), meter: Rc::new(Meter::new(thread)), state: None }
    }

    pub(super) fn check_syntax(&mut self, text: &[u8]) -> Result<(), ScriptError> {
        self.with_state(|state| state.compile(text).map(drop))
    }

    /// Returns the port with the result.
    pub(super) fn run(
        &mut self,
        text: &[u8],
        script: &Script,
        port: Port,
    ) -> (Port, Result<Reply, ScriptError>) {
        self.port.replace(Some(port));
        let result = self.with_state(|state| state.run(text, script));
        (self.port.take().expect("only this function takes the port"), result)
    }

    /// For a script that sends no command.
    pub(super) fn run_without_port(
        &mut self,
        text: &[u8],
        script: &Script,
    ) -> Result<Reply, ScriptError> {
        self.with_state(|state| state.run(text, script))
    }

    fn with_state<R>(
        &mut self,
        work: impl FnOnce(&mut State) -> Result<R, ScriptError>,
    ) -> Result<R, ScriptError> {
        let mut state = match self.state.take() {
            Some(state) => state,
            None => State::new(&self.port, &self.meter)?,
        };
        self.meter.reset();
        let result = work(&mut state);
        let reached = self.meter.reached.get();
        // Closing a state calls finalizers, which the checks must not stop.
        self.meter.reset();
        if let Some(limit) = reached {
            return Err(limit.into());
        }
        if state.lua.used_memory() <= IDLE_LUA_BYTES_MAX {
            self.state = Some(state);
        }
        result
    }
}

impl State {
    fn new(port: &PortSlot, meter: &Rc<Meter>) -> mlua::Result<Self> {
        // A script that caught the panic of a command would store half of its writes.
        let options = LuaOptions::new().catch_rust_panics(false);
        let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, options)?;
        let sha1hex =
            lua.create_function(|_, text: LuaString| Ok(script_digest(&text.as_bytes())))?;
        let send_command = command_function(&lua, port.clone(), meter.clone())?;
        let check_pattern = pattern_function(&lua, meter.clone())?;
        let random = Rc::new(RefCell::new(None));
        let next_random = random_function(&lua, random.clone())?;
        let json = json::library(&lua, meter)?;
        let sandbox = lua.load(SANDBOX).set_name("=sandbox");
        let run_in_sandbox =
            sandbox.call((send_command, check_pattern, sha1hex, next_random, json))?;
        lua.set_memory_limit(SCRIPT_MEMORY_BYTES_MAX)?;
        let (thread, meter) = (meter.thread.clone(), meter.clone());
        let triggers = HookTriggers::ON_CALLS.every_nth_instruction(INSTRUCTIONS_PER_CHECK);
        lua.set_global_hook(triggers, move |_, debug| meter.handle_hook(debug.event()))?;
        Ok(Self { lua, thread, run_in_sandbox, compiled: BTreeMap::new(), random })
    }

    /// Bytecode is refused: Lua does not verify it.
    fn compile(&self, text: &[u8]) -> Result<Function, ScriptError> {
        if text.first() == Some(&BYTECODE_MARK) {
            return Err(ScriptError::Failed("it is a binary chunk; send its source".to_owned()));
        }
        if text.len() > BRIEF_TEXT_BYTES_MAX {
            self.thread.pass_queue_on();
        }
        Ok(self.lua.load(text).set_name("@user_script").into_function()?)
    }

    fn run(&mut self, text: &[u8], script: &Script) -> Result<Reply, ScriptError> {
        let function = match self.compiled.get(&script.digest) {
            Some(function) => function.clone(),
            None => {
                let function = self.compile(text)?;
                self.compiled.insert(script.digest.clone(), function.clone());
                function
            }
        };
        // The seed of an earlier script must not make the numbers of this one predictable.
        self.random.take();
        let keys = values::strings(&self.lua, &script.keys)?;
        let arguments = values::strings(&self.lua, &script.arguments)?;
        let (has_returned, value): (bool, Value) =
            self.run_in_sandbox.call((function, keys, arguments))?;
        if has_returned { values::to_reply(&value) } else { raised(value) }
    }
}

/// The result of a script that has raised this value. The error of a command keeps its code.
fn raised(value: Value) -> Result<Reply, ScriptError> {
    if let Value::Error(error) = value {
        return Err((*error).into());
    }
    if let Value::String(message) = &value {
        if *message == OUT_OF_MEMORY {
            return Err(Limit::Memory.into());
        }
        return Err(ScriptError::Failed(values::line(message)));
    }
    let reply = values::to_reply(&value)?;
    if matches!(reply, Reply::Error(_)) {
        return Ok(reply);
    }
    Err(ScriptError::Failed("it has raised an error without a message".to_owned()))
}

impl Meter {
    fn new(thread: Rc<Thread>) -> Self {
        Self {
            thread,
            instructions: Cell::new(0),
            began: Cell::new(None),
            safe_until: Cell::new(Instant::now()),
            reached: Cell::new(None),
        }
    }

    fn reset(&self) {
        self.instructions.set(0);
        self.began.set(None);
        self.safe_until.set(Instant::now() + QUICK_SCRIPT_TIME);
        self.reached.set(None);
    }

    /// Runs `work`, whose time does not count.
    fn excluding<R>(&self, work: impl FnOnce() -> R) -> R {
        let used = self.began.get().map(|began| thread_time().saturating_sub(began));
        let result = work();
        self.began.set(used.map(|used| thread_time().saturating_sub(used)));
        result
    }

    fn handle_hook(&self, event: DebugEvent) -> mlua::Result<VmState> {
        if event == DebugEvent::Count {
            self.instructions.set(self.instructions.get() + INSTRUCTIONS_PER_CHECK);
        }
        self.check()?;
        Ok(VmState::Continue)
    }

    pub(super) fn check(&self) -> mlua::Result<()> {
        if let Some(limit) = self.reached.get() {
            return Err(self.stop(limit));
        }
        if self.instructions.get() > SCRIPT_INSTRUCTIONS_MAX {
            return Err(self.stop(Limit::Instructions));
        }
        let now = Instant::now();
        if now > self.safe_until.get() {
            self.thread.pass_queue_on();
            let time = thread_time();
            let began = self.began.get().unwrap_or(time);
            self.began.set(Some(began));
            let left = SCRIPT_COMPUTE_TIME_MAX.checked_sub(time.saturating_sub(began));
            self.safe_until.set(now + left.ok_or_else(|| self.stop(Limit::Time))?);
        }
        Ok(())
    }

    /// The error with which the script unwinds.
    pub(super) fn stop(&self, limit: Limit) -> mlua::Error {
        self.reached.set(Some(limit));
        mlua::Error::runtime(limit)
    }
}

/// Takes a list of strings, runs it as a command, and returns the reply.
fn command_function(lua: &Lua, port: PortSlot, meter: Rc<Meter>) -> mlua::Result<Function> {
    lua.create_function(move |lua, arguments: Table| {
        let Some(request) = values::to_request(&arguments)? else {
            return Err(meter.stop(Limit::Size));
        };
        let reply = meter.excluding(|| port.borrow_mut().as_mut()?.call(request, &meter.thread));
        // Without a reply, the port has the error for the client, and nobody learns this one.
        values::from_reply(lua, reply.ok_or_else(|| meter.stop(Limit::Commands))?)
    })
}

/// Returns a number from 0 up to 1. With a seed, it begins the numbers anew first.
fn random_function(
    lua: &Lua,
    random: Rc<RefCell<Option<fastrand::Rng>>>,
) -> mlua::Result<Function> {
    lua.create_function(move |_, seed: Option<f64>| {
        let mut random = random.borrow_mut();
        let random = random.get_or_insert_with(|| {
            fastrand::Rng::with_seed(getrandom::u64().expect("the system provides random bytes"))
        });
        if let Some(seed) = seed {
            random.seed(seed.to_bits());
        }
        Ok(random.f64())
    })
}

/// Stops the script if the search for a pattern in a string could take long.
fn pattern_function(lua: &Lua, meter: Rc<Meter>) -> mlua::Result<Function> {
    lua.create_function(move |_, (string, pattern, is_plain): (LuaString, LuaString, bool)| {
        let (pattern, string) = (pattern.as_bytes(), string.as_bytes());
        if patterns::is_brief(&pattern, &string, is_plain) {
            return Ok(());
        }
        // No hook runs during the search.
        meter.thread.pass_queue_on();
        if patterns::is_quick(&pattern, &string, is_plain) {
            Ok(())
        } else {
            Err(meter.stop(Limit::Pattern))
        }
    })
}

impl From<mlua::Error> for ScriptError {
    fn from(error: mlua::Error) -> Self {
        if let mlua::Error::CallbackError { cause, .. } = error {
            return Self::from((*cause).clone());
        }
        if let mlua::Error::MemoryError(_) = error {
            return Limit::Memory.into();
        }
        Self::Failed(error.to_string())
    }
}
