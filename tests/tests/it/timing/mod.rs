//! Tests that check elapsed time. They must not run in parallel with other tests.

mod suspended_node;
