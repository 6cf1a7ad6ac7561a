//! Tests of the two state machines: the host's table alone, scenarios, and seeded schedules of faults.

mod scenarios;
mod simulation;
mod table;
