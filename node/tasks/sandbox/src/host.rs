//! Host functions that a WebAssembly guest may import, and the host's state for one running guest.

use std::fmt;
use std::str::FromStr;

use wasmi::{Caller, Extern, Linker, ResourceLimiter, ValType};
use wasmi_core::{LimiterError, MemoryError, TableError};

/// Import module name of every host function.
pub(super) const MODULE: &str = "mesh30k";
/// Maximum number of log lines kept per task.
const MAX_LOG_LINES: usize = 64;
/// Maximum length of a log line, in bytes. Longer lines are truncated.
const MAX_LOG_LINE_BYTES: usize = 256;
/// Maximum number of elements in a guest's WebAssembly table.
const MAX_TABLE_ELEMENTS: usize = 10_000;

/// A host function that a task can be granted. Ids and names must not change, because signed task descriptions contain
/// them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
pub enum HostFunction {
    /// `log(ptr: i32, len: i32)`: writes a line of text to the task's log.
    Log = 1,
    /// `input_len() -> i32`: returns the length of the input in bytes.
    InputLen = 2,
}

impl HostFunction {
    /// All host functions.
    pub const ALL: [Self; 2] = [Self::Log, Self::InputLen];

    /// Returns the function's stable id. Ids are never reused.
    #[must_use]
    pub fn id(self) -> u32 {
        self as u32
    }

    /// Returns the full name, as used in grants and configuration files.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Log => "mesh30k.log",
            Self::InputLen => "mesh30k.input_len",
        }
    }

    /// Returns the host function that an import refers to, if any.
    pub(super) fn from_import(module: &str, name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|function| function.name().split_once('.') == Some((module, name)))
    }

    /// Returns the function's parameter types and result types.
    pub(super) fn shape(self) -> (&'static [ValType], &'static [ValType]) {
        match self {
            Self::Log => (&[ValType::I32, ValType::I32], &[]),
            Self::InputLen => (&[], &[ValType::I32]),
        }
    }

    /// Registers the function with the linker, so that a guest can import it.
    pub(super) fn define(self, linker: &mut Linker<Guest>) -> Result<(), wasmi::Error> {
        match self {
            Self::Log => linker.func_wrap(MODULE, "log", log)?,
            Self::InputLen => linker.func_wrap(MODULE, "input_len", input_len)?,
        };
        Ok(())
    }
}

impl fmt::Display for HostFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Error returned when a name does not match any host function.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a host function; expected mesh30k.log or mesh30k.input_len")]
pub struct UnknownHostFunction(pub String);

impl FromStr for HostFunction {
    type Err = UnknownHostFunction;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|f| f.name() == text).ok_or_else(|| UnknownHostFunction(text.to_owned()))
    }
}

/// The host's state for one guest: its memory limit, and the data that host functions use.
#[derive(Debug)]
pub(super) struct Guest {
    memory_limit: usize,
    input_len: u32,
    /// The memory size that the guest requested when it exceeded its limit, in bytes.
    pub(super) denied_bytes: Option<u64>,
    pub(super) log: Vec<String>,
    pub(super) log_dropped: u64,
}

impl Guest {
    pub(super) fn new(memory_limit: u64, input_len: u32) -> Self {
        Self {
            memory_limit: usize::try_from(memory_limit).unwrap_or(usize::MAX),
            input_len,
            denied_bytes: None,
            log: Vec::new(),
            log_dropped: 0,
        }
    }

    fn push_log(&mut self, bytes: &[u8]) {
        if self.log.len() >= MAX_LOG_LINES {
            self.log_dropped = self.log_dropped.saturating_add(1);
            return;
        }
        // Control characters could rewrite a terminal or forge a second line.
        let text = String::from_utf8_lossy(bytes);
        self.log.push(text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect());
    }
}

impl ResourceLimiter for Guest {
    fn memory_growing(&mut self, _: usize, desired: usize, maximum: Option<usize>) -> Result<bool, LimiterError> {
        if desired > self.memory_limit {
            // Trap instead of returning -1 as the WebAssembly standard does, so that the requester learns the real
            // reason.
            self.denied_bytes = Some(desired as u64);
            return Err(LimiterError::ResourceLimiterDeniedAllocation);
        }
        Ok(maximum.is_none_or(|maximum| desired <= maximum))
    }

    fn table_growing(&mut self, _: usize, desired: usize, maximum: Option<usize>) -> Result<bool, LimiterError> {
        Ok(desired <= MAX_TABLE_ELEMENTS && maximum.is_none_or(|maximum| desired <= maximum))
    }

    /// Traps if the machine is out of memory. If the guest could observe that condition, it could produce a different
    /// output than on other hosts, and this honest host would be blamed for a wrong result.
    fn memory_grow_failed(&mut self, error: &MemoryError) -> Result<(), LimiterError> {
        match error {
            MemoryError::OutOfSystemMemory => Err(LimiterError::ResourceLimiterDeniedAllocation),
            _ => Ok(()),
        }
    }

    /// Traps if the machine is out of memory, like `memory_grow_failed`. Also traps if a fuel slice runs out during
    /// `table.grow`, because wasmi 2.0.0 would then resume at an earlier instruction.
    fn table_grow_failed(&mut self, error: &TableError) -> Result<(), LimiterError> {
        match error {
            TableError::OutOfSystemMemory | TableError::OutOfFuel { .. } => {
                Err(LimiterError::ResourceLimiterDeniedAllocation)
            }
            _ => Ok(()),
        }
    }

    fn instances(&self) -> usize {
        1
    }

    fn tables(&self) -> usize {
        1
    }

    fn memories(&self) -> usize {
        1
    }
}

fn log(mut caller: Caller<'_, Guest>, ptr: u32, len: u32) -> Result<(), wasmi::Error> {
    let Some(Extern::Memory(memory)) = caller.get_export("memory") else {
        return Err(wasmi::Error::new("log: the module exports no memory"));
    };
    let (data, guest) = memory.data_and_store_mut(&mut caller);
    let begin = ptr as usize;
    let whole = begin.checked_add(len as usize).and_then(|end| data.get(begin..end));
    let Some(bytes) = whole else {
        return Err(wasmi::Error::new("log: the line lies outside the module's memory"));
    };
    guest.push_log(bytes.get(..MAX_LOG_LINE_BYTES).unwrap_or(bytes));
    Ok(())
}

fn input_len(caller: Caller<'_, Guest>) -> u32 {
    caller.data().input_len
}
