//! Turns a program that a call carries inline into blobs, and a WASI program or a native job.

use std::collections::BTreeMap;

use mesh30k_api::calls::{CallProgram, Content, PROGRAM_OUTPUT_BYTES_MAX};
use mesh30k_tasks_core::spec::{NativeProgram, Program, WasmProgram};
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};
use mesh30k_types::job::{Limits, Mount, OUTPUT_DIR, TEMP_DIR};
use mesh30k_types::native::{Outputs, ResourceRequest};

use crate::http::problem::ApiError;

/// Maximum number of input files. CPython's standard library has about 2,000.
const FILES_MAX: usize = 4_096;

/// Returns the program, and the contents of the blobs that it names. The first blob is stdin.
/// Hashes up to 64 MiB, so call it on a blocking thread.
pub(super) fn unpack(program: CallProgram) -> Result<(Program, Vec<Vec<u8>>), ApiError> {
    let CallProgram {
        module,
        mut args,
        env,
        stdin,
        files,
    } = program;
    if files.len() > FILES_MAX {
        let count = files.len();
        return Err(ApiError::too_large(format!(
            "the call has {count} files, but the limit is {FILES_MAX}"
        )));
    }

    let mut blobs = vec![decode("stdin", stdin)?];
    let mut add = |bytes: Vec<u8>| {
        let blob = BlobRef::of(&bytes);
        blobs.push(bytes);
        blob
    };
    let module = module
        .map(|module| decode("the module", module))
        .transpose()?
        .map(&mut add);

    let mut entries = BTreeMap::new();
    for (path, content) in files {
        let relative = path.strip_prefix('/').unwrap_or(&path);
        let top = format!("/{}", relative.split('/').next().unwrap_or_default());
        if [OUTPUT_DIR, TEMP_DIR].contains(&top.as_str()) {
            let reason = format!(
                "the input file `{path:.100}` is in {top}, which starts empty; choose another path"
            );
            return Err(ApiError::bad_request(reason));
        }
        entries.insert(
            relative.to_owned(),
            TreeEntry::File(add(decode(&path, content)?)),
        );
    }

    let tree = Tree::new(entries).map_err(|error| ApiError::bad_request(error.to_string()))?;
    let mounts = vec![Mount {
        path: "/".to_owned(),
        tree: add(tree.to_bytes()),
    }];

    // Without a module, the program is a native job.
    let Some(module) = module else {
        if args.is_empty() {
            return Err(ApiError::bad_request(
                "the program has no `module`, and no command in `args`; give one of them",
            ));
        }
        let resources = ResourceRequest {
            output_bytes: Some(PROGRAM_OUTPUT_BYTES_MAX),
            ..ResourceRequest::default()
        };
        return Ok((
            Program::Native(NativeProgram {
                args,
                env,
                mounts,
                resources,
                outputs: Outputs::Changes,
                ..NativeProgram::default()
            }),
            blobs,
        ));
    };

    if args.is_empty() {
        args.push("program".to_owned());
    }
    let limits = Limits {
        output_bytes: PROGRAM_OUTPUT_BYTES_MAX,
        ..Limits::default()
    };
    Ok((
        Program::Wasm(WasmProgram {
            module,
            args,
            env,
            mounts,
            limits,
        }),
        blobs,
    ))
}

fn decode(what: &str, content: Content) -> Result<Vec<u8>, ApiError> {
    let advice = "use the standard alphabet with padding and without line breaks";
    content
        .into_bytes()
        .map_err(|_| ApiError::bad_request(format!("{what:.100} is not valid Base64; {advice}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_file(path: &str) -> Result<(Program, Vec<Vec<u8>>), ApiError> {
        let files = [(path.to_owned(), Content::new(vec![0xff]))].into();
        unpack(CallProgram {
            module: Some(Content::default()),
            files,
            ..CallProgram::default()
        })
    }

    #[test]
    fn program_names_only_blobs_from_the_request() {
        let (Program::Wasm(program), blobs) = with_file("/usr/data").unwrap() else {
            panic!("not WASI")
        };
        let find = |blob: BlobRef| {
            blobs
                .iter()
                .find(|bytes| BlobRef::of(bytes) == blob)
                .unwrap()
        };
        let tree = Tree::from_bytes(find(program.mounts[0].tree)).unwrap();
        let files: Vec<_> = tree
            .files()
            .map(|(path, blob)| (path, find(blob).as_slice()))
            .collect();
        assert_eq!(files, [("usr/data", [0xff].as_slice())]);
        assert!(find(program.module).is_empty());
    }

    #[test]
    fn files_stay_below_the_root_and_outside_the_writable_directories() {
        for path in [
            "",
            "/",
            "../a",
            "//a",
            "a/../../b",
            "/out/a",
            "tmp/a",
            "out",
        ] {
            assert!(with_file(path).is_err(), "{path}");
        }
        assert!(with_file("output/a").is_ok());
    }

    #[test]
    fn command_without_a_module_is_a_native_job_with_limited_output_and_no_network() {
        assert!(unpack(CallProgram::default()).is_err());
        let command = CallProgram {
            args: vec!["tr".to_owned()],
            ..CallProgram::default()
        };
        let (Program::Native(job), _) = unpack(command).unwrap() else {
            panic!("not native")
        };
        assert_eq!(
            (job.needs_network, job.resources.output_bytes),
            (false, Some(PROGRAM_OUTPUT_BYTES_MAX))
        );
    }
}
