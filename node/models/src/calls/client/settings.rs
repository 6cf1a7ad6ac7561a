//! Combines the purpose and the preference of a request with those of its token.

use mesh30k_api::tokens::{CallSettings, TokenRow};
use mesh30k_types::failure::Failure;

/// Fills in what a request has left open. Fails if it declares a higher purpose than the owner has
/// given the token.
pub(super) fn with_defaults(
    asked: CallSettings,
    token: &TokenRow,
) -> Result<CallSettings, Failure> {
    let defaults = token.model_calls;
    // Purposes are ordered from the highest priority to the lowest.
    if let Some((purpose, highest)) = asked.purpose.zip(defaults.purpose)
        && purpose < highest
    {
        return Err(Failure::forbidden(format!(
            "the purpose {purpose} ranks above {highest}, the purpose of token {}; leave it out, \
             or ask the node's owner for another token",
            token.name
        )));
    }
    Ok(CallSettings {
        purpose: asked.purpose.or(defaults.purpose),
        prefer: asked.prefer.or(defaults.prefer),
    })
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{Purpose, Uftns};
    use mesh30k_tasks_core::spec::Prefer;

    use super::*;

    #[test]
    fn request_overrides_its_token_but_cannot_raise_the_purpose() {
        let combine = |asked: CallSettings, model_calls: CallSettings| {
            let name = "app".parse().unwrap();
            let token = TokenRow {
                name,
                limit_uftns: Uftns::ZERO,
                spent_uftns: Uftns::ZERO,
                jobs: None,
                model_calls,
            };
            with_defaults(asked, &token).ok()
        };
        let unset = CallSettings::default();
        let school = CallSettings {
            purpose: Some(Purpose::Education),
            prefer: Some(Prefer::Green),
        };
        let lower = CallSettings {
            purpose: Some(Purpose::Luxury),
            prefer: Some(Prefer::Fast),
        };
        let higher = CallSettings {
            purpose: Some(Purpose::DisasterResponse),
            prefer: None,
        };
        assert_eq!(combine(unset, school), Some(school));
        assert_eq!(combine(school, school), Some(school));
        assert_eq!(combine(lower, school), Some(lower));
        assert_eq!(combine(higher, school), None);
        assert_eq!(combine(higher, unset), Some(higher));
    }
}
