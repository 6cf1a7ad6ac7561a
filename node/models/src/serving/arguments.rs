//! Validates the extra `llama-server` options that an owner gives for one model or for all.

/// The options that the node sets, each group with the owner's way to get the same effect.
const RESERVED: [(&[&str], &str); 4] = [
    (
        &[
            "--host",
            "--port",
            "--model",
            "-m",
            "--alias",
            "-a",
            "--api-key",
        ],
        "remove it, or start llama-server yourself and use `mesh30k agent attach`",
    ),
    (
        &["--ctx-size", "-c"],
        "use `mesh30k model set NAME --context TOKENS`",
    ),
    (
        &["--parallel", "-np"],
        "use `mesh30k model set NAME --slots N`",
    ),
    (
        &["--kv-unified", "-kvu", "--no-kv-unified", "-no-kvu"],
        "use `mesh30k model set NAME --cache TOKENS`",
    ),
];
/// The options that select the kind of a model. The node sets them by each model's own kind.
const KIND_OPTIONS: [&str; 4] = ["--embedding", "--embeddings", "--rerank", "--reranking"];
/// Prefixes of the options that describe the machine, and so are valid for every model.
const MACHINE_OPTIONS: [&str; 17] = [
    "--threads",
    "--cpu-",
    "--prio",
    "--poll",
    "--numa",
    "--mlock",
    "--mmap",
    "--no-mmap",
    "--flash-attn",
    "--cache-type-",
    "--device",
    "--split-mode",
    "--main-gpu",
    "--no-warmup",
    "--verbos",
    "--log-",
    "--slot-save-path",
];
const SHORT_MACHINE_OPTIONS: [&str; 9] = [
    "-t", "-tb", "-fa", "-ctk", "-ctv", "-dev", "-sm", "-mg", "-v",
];

/// Which models get a list of arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    OneModel,
    AllModels,
}

/// An option that the owner may not give here.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArgumentError {
    #[error("the node sets {option}; {advice}")]
    Reserved {
        option: String,
        advice: &'static str,
    },
    #[error(
        "{0} would change every model; give it to one with `mesh30k model set NAME -- {0} ...`"
    )]
    NotForAll(String),
}

/// Checks an owner's `arguments`. Removes the options that select a kind, and returns them.
///
/// # Errors
/// Returns the first option that is not allowed in `scope`.
pub fn check_arguments(
    arguments: &mut Vec<String>,
    scope: Scope,
) -> Result<Vec<String>, ArgumentError> {
    let ignored = arguments
        .extract_if(.., |word| KIND_OPTIONS.contains(&word.as_str()))
        .collect();

    if arguments
        .windows(2)
        .any(|pair| pair == ["--pooling", "rank"])
    {
        let advice = "with it, a model that is no reranker answers with zeros";
        return Err(ArgumentError::Reserved {
            option: "--pooling rank".to_owned(),
            advice,
        });
    }

    // llama.cpp reads `_` as `-`. A negative number is a value.
    let options = arguments
        .iter()
        .filter(|word| word.starts_with('-') && word.parse::<f64>().is_err());
    for option in options.map(|word| word.replace('_', "-")) {
        if let Some((_, advice)) = RESERVED
            .iter()
            .find(|(options, _)| options.contains(&option.as_str()))
        {
            return Err(ArgumentError::Reserved { option, advice });
        }

        let is_for_machine = MACHINE_OPTIONS
            .iter()
            .any(|start| option.starts_with(start))
            || SHORT_MACHINE_OPTIONS.contains(&option.as_str());
        if scope == Scope::AllModels && !is_for_machine {
            return Err(ArgumentError::NotForAll(option));
        }
    }
    Ok(ignored)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, scope: Scope) -> Result<String, String> {
        let mut arguments = line.split(' ').map(str::to_owned).collect();
        check_arguments(&mut arguments, scope)
            .map(|_| arguments.join(" "))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn option_of_one_model_never_reaches_the_others() {
        assert_eq!(
            check("--reranking -t -1 --threads_batch 2", Scope::AllModels).unwrap(),
            "-t -1 --threads_batch 2"
        );
        for line in [
            "--pooling cls",
            "--lora a.gguf",
            "--chat-template chatml",
            "--temp 2",
        ] {
            assert!(
                check(line, Scope::AllModels)
                    .unwrap_err()
                    .contains("model set NAME --"),
                "{line}"
            );
            assert_eq!(check(line, Scope::OneModel).unwrap(), line);
        }
        assert!(check("--pooling rank", Scope::OneModel).is_err());
        assert!(
            check("--ctx_size 9", Scope::OneModel)
                .unwrap_err()
                .contains("--context")
        );
    }
}
