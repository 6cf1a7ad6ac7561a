//! How a simulation treats the arguments of a run. An approval covers all possible values, so the
//! simulation assumes the worst case instead of using actual ones.

use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::flow::{Flow, Place};
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::program::Program;
use mesh30k_plans_core::types::Type;
use mesh30k_plans_core::value::{Fields, Value};
use mesh30k_types::blob::BlobRef;

use super::callees::UNKNOWN_TEXT_BYTES;

/// Returns the placeholder arguments for estimating a step, with one case for each model or agent
/// that an argument can choose. A text that depends on the run's arguments is assumed to have their
/// combined maximum size.
pub(super) fn cases(program: &Program, flow: &Flow<'_>, place: &Place<'_>) -> Vec<Fields> {
    let mut largest = Fields::new();
    for (name, node) in &place.arguments {
        let reaching = flow
            .parameters_of(*node)
            .iter()
            .map(|position| &program.parameters[*position]);
        let bytes: u64 = reaching
            .filter(|it| it.kind == Type::Text)
            .map(|it| it.bytes_max as u64)
            .sum();
        if bytes > 0 {
            let file = BlobRef {
                hash: Hash::ZERO,
                size: UNKNOWN_TEXT_BYTES + bytes,
            };
            largest.insert((*name).to_owned(), Value::File(file));
        }
    }

    let chosen = ["model", "agent"]
        .into_iter()
        .find_map(|name| Some((name, program.choices(place.step, name)?)));
    let Some((name, choices)) = chosen else {
        return vec![largest];
    };

    let case = |choice: &String| {
        let mut case = largest.clone();
        case.insert(name.to_owned(), Value::text(choice));
        case
    };
    choices.iter().map(case).collect()
}

/// Returns a call whose unknown arguments are replaced by those of `case`.
pub(super) fn assume(call: &Call, case: &Fields) -> Call {
    let mut call = call.clone();
    for (name, value) in &mut call.arguments {
        if let Some(stand_in) = case.get(name)
            && !value.is_known()
        {
            *value = stand_in.clone();
        }
    }
    call
}

/// Returns a sentence for each thing that an argument may choose. The approver sees them as
/// warnings.
pub(super) fn permissions(program: &Program) -> Vec<String> {
    let mut sentences = Vec::new();
    for parameter in &program.parameters {
        for target in &parameter.may_choose {
            let name = &parameter.name;
            sentences.push(format!(
                "without a new approval, the argument `{name}` ({}) can choose {}",
                parameter.kind,
                target.meaning()
            ));
        }
    }
    sentences
}
