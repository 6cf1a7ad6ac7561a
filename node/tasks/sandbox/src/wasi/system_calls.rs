//! The WASI functions for arguments, the environment, clocks, polling and random numbers.

use super::abi::{self, Args, Errno};
use super::fault::{Fault, Result, require};
use super::fuel::{self, Fuel};
use super::memory::Memory;
use super::node::START_TIME_NS;
use super::state::Wasi;

/// The speed of the virtual CPU, which is close to that of a real one.
const FUEL_PER_NS: u64 = 4;
/// Maximum number of subscriptions in one call of `poll_oneoff`.
const SUBSCRIPTIONS_MAX: u64 = 4_096;

/// An event of `poll_oneoff`, and how long the program must sleep until it occurs.
struct Event {
    delay_ns: u64,
    userdata: u64,
    kind: u8,
    errno: u64,
    readable_bytes: u64,
}

impl Wasi {
    pub(super) fn args_sizes_get(&mut self, memory: &mut Memory, args: Args) -> Result {
        write_sizes(&self.args, memory, args, &mut self.fuel)
    }

    pub(super) fn args_get(&mut self, memory: &mut Memory, args: Args) -> Result {
        write_strings(&self.args, memory, args, &mut self.fuel)
    }

    pub(super) fn environ_sizes_get(&mut self, memory: &mut Memory, args: Args) -> Result {
        write_sizes(&self.env, memory, args, &mut self.fuel)
    }

    pub(super) fn environ_get(&mut self, memory: &mut Memory, args: Args) -> Result {
        write_strings(&self.env, memory, args, &mut self.fuel)
    }

    pub(super) fn random_get(
        &mut self,
        memory: &mut Memory,
        [address, length, ..]: Args,
    ) -> Result {
        let buffer = memory.slice_mut(address, length)?;
        self.fuel.charge(fuel::RANDOM_BYTE, length)?;
        self.random.fill(buffer);
        Ok(())
    }

    pub(super) fn clock_ns(&self, clock: u64) -> Result<u64> {
        let cpu_ns = self.fuel.used() / FUEL_PER_NS;
        match clock {
            abi::CLOCK_REALTIME => Ok((START_TIME_NS + cpu_ns).saturating_add(self.slept_ns)),
            abi::CLOCK_MONOTONIC => Ok(cpu_ns.saturating_add(self.slept_ns)),
            abi::CLOCK_PROCESS_CPUTIME | abi::CLOCK_THREAD_CPUTIME => Ok(cpu_ns),
            _ => Err(Errno::Inval.into()),
        }
    }

    pub(super) fn clock_res_get(
        &mut self,
        memory: &mut Memory,
        [clock, result, ..]: Args,
    ) -> Result {
        self.clock_ns(clock)
            .and_then(|_| memory.write_words(result, [1]))
    }

    pub(super) fn clock_time_get(
        &mut self,
        memory: &mut Memory,
        [clock, _, result, ..]: Args,
    ) -> Result {
        memory.write_words(result, [self.clock_ns(clock)?])
    }

    /// Reports the earliest events. Files are always ready, and the clocks jump to the earliest
    /// timeout.
    pub(super) fn poll_oneoff(
        &mut self,
        memory: &mut Memory,
        [input, output, count, result, ..]: Args,
    ) -> Result {
        require((1..=SUBSCRIPTIONS_MAX).contains(&count), Errno::Inval)?;
        self.fuel.charge(2 * fuel::ITEM, count)?;

        let events =
            (0..count).map(|index| self.event(memory, input + index * abi::SUBSCRIPTION_BYTES));
        let mut events = events.collect::<Result<Vec<_>>>()?;

        let delay_ns = events.iter().map(|event| event.delay_ns).min().unwrap_or(0);
        events.retain(|event| event.delay_ns == delay_ns);
        self.slept_ns = self.slept_ns.saturating_add(delay_ns);

        for (index, event) in (0..).zip(&events) {
            let words = [
                event.userdata,
                event.errno | u64::from(event.kind) << 16,
                event.readable_bytes,
                0,
            ];
            memory.write_words(output + index * abi::EVENT_BYTES, words)?;
        }
        memory.write_u32(result, events.len() as u64)
    }

    fn event(&mut self, memory: &Memory, subscription: u64) -> Result<Event> {
        let field = |offset, length| memory.read_int(subscription + offset, length);
        let userdata = field(0, 8)?;
        let kind = field(8, 1)? as u8;
        let clock_or_fd = field(16, 4)?;

        let mut event = Event {
            delay_ns: 0,
            userdata,
            kind,
            errno: 0,
            readable_bytes: 0,
        };

        match kind {
            abi::EVENTTYPE_CLOCK => {
                let now_ns = self.clock_ns(clock_or_fd)?;
                let is_absolute = field(40, 2)? & abi::SUBCLOCKFLAGS_ABSTIME != 0;
                event.delay_ns = field(24, 8)?.saturating_sub(if is_absolute { now_ns } else { 0 });
            }
            abi::EVENTTYPE_FD_READ | abi::EVENTTYPE_FD_WRITE => {
                match self.descriptors.get(clock_or_fd) {
                    Ok(open) => {
                        event.readable_bytes =
                            self.fs.node(open.ino)?.size().saturating_sub(open.position)
                    }
                    Err(_) => event.errno = Errno::Badf as u64,
                }
            }
            _ => return Err(Fault::Errno(Errno::Inval)),
        }
        Ok(event)
    }
}

fn write_sizes(
    strings: &[String],
    memory: &mut Memory,
    [count, size, ..]: Args,
    fuel: &mut Fuel,
) -> Result {
    fuel.charge(fuel::ITEM, strings.len() as u64)?;
    memory.write_u32(count, strings.len() as u64)?;
    memory.write_u32(
        size,
        strings.iter().map(|string| string.len() as u64 + 1).sum(),
    )
}

fn write_strings(
    strings: &[String],
    memory: &mut Memory,
    [pointers, mut at, ..]: Args,
    fuel: &mut Fuel,
) -> Result {
    for (index, string) in (0..).zip(strings) {
        let length = string.len() as u64;
        fuel.charge(fuel::ITEM + fuel::COPIED_BYTE * length, 1)?;
        memory.write_u32(pointers + 4 * index, at)?;
        memory.write(at, string.as_bytes())?;
        memory.write(at + length, &[0])?;
        at += length + 1;
    }
    Ok(())
}
