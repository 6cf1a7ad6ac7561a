//! What keeps a node from working, for `doctor` and for `join`: `facts` looks, `checks` judges what was seen and touches nothing.

pub(crate) mod checks;
pub(crate) mod facts;
mod finding;
#[cfg(test)]
mod tests;

pub(crate) use finding::{Finding, State};
