//! Validation of an escrow's reserve for charges.

use crate::features::content::ContentRecord;
use crate::features::pricing::ChargeTerms;
use crate::rejection::Rejection;
use crate::types::{AccountId, Hash, Uftns};
use crate::working::{ExecError, WorkingState};

/// Rejects a reserve that cannot cover a part's expected charges. Returns the rates for those charges.
pub(crate) fn check_reserve(
    working: &WorkingState<'_>,
    account: &AccountId,
    price: Uftns,
    reserved: Uftns,
    module: &Hash,
) -> Result<ChargeTerms, ExecError> {
    let content: Option<ContentRecord> = working.read(&ContentRecord::key(module))?;
    let parameters = &working.chain.parameters;
    let terms = ChargeTerms::now(parameters, working.has_access(account)?, content.as_ref());
    let needed = terms.reserve(price, parameters).total();
    if reserved < needed {
        return Err(Rejection::ReserveShort { needed, reserved }.into());
    }
    Ok(terms)
}
