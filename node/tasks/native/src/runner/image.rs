//! The launches that use a container image: those that unpack its layers, and those of its jobs.

use std::collections::BTreeMap;
use std::env::consts::ARCH;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;
use tokio::process::Command;

use super::Runner;
use crate::gpu::{self, GpuSet, GpuVendor};
use crate::pool::WriteLease;
use crate::protocol::{HostPath, ImageUse, Launch, UnpackError};
use crate::view::{self, STANDARD_PATH};

/// Docker's search path for an image that sets none.
pub(super) const DEFAULT_PATH: &str =
    "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// NVIDIA's images expect the driver in these directories.
const DRIVER_LIBRARY_DIR: &str = "/usr/local/nvidia/lib64";
const DRIVER_PROGRAM_DIR: &str = "/usr/local/nvidia/bin";
/// The name prefixes of the libraries whose version must match the kernel's driver.
const DRIVER_LIBRARIES: [&str; 5] = [
    "libcuda.so",
    "libcudadebugger.so",
    "libnvidia-",
    "libnvcuvid.so",
    "libnvoptix.so",
];
const UNPACKER_MEMORY_BYTES: u64 = 1 << 30;

impl Runner {
    /// Adds a layer to the image in `root`, in confinement. Returns the disk space that this has
    /// used, in bytes.
    pub(crate) async fn unpack_layer(
        &self,
        root: &Path,
        layer: &Path,
        bytes_max: u64,
        timeout: Duration,
        lease: WriteLease,
    ) -> Result<Result<u64, UnpackError>, Failure> {
        let mut launch = self.base_launch(self.machine().await?, false)?;
        let layer = HostPath(std::path::absolute(layer)?);
        launch.image = Some(ImageUse::Unpack {
            root: HostPath(root.to_owned()),
            layer,
            bytes_max,
        });
        launch.limits.time_ms = u64::try_from(timeout.as_millis()).ok();
        launch.limits.memory_bytes = Some(UNPACKER_MEMORY_BYTES);

        let output = Box::pin(self.capture(launch, Some(lease))).await?;
        match output.exit {
            Exit::Code(0) => Ok(borsh::from_slice(&output.stdout)?),
            // The usual messages recommend options of a job, which do not apply to the unpacker.
            Exit::TimeLimit => Err(Failure::failed("unpacking timed out; use a smaller image")),
            Exit::OutOfMemory { .. } => Err(Failure::failed(
                "unpacking ran out of memory; use fewer files",
            )),
            exit => Err(Failure::failed(format!("the unpacker {exit}"))),
        }
    }
}

/// Makes a job run in the image at `root`, with the host's driver for its `gpus`. AMD's libraries
/// belong to the image.
pub(super) async fn select(
    root: PathBuf,
    gpus: &GpuSet,
    launch: &mut Launch,
) -> Result<(), Failure> {
    let mut drivers = BTreeMap::new();
    if gpus
        .cards()
        .iter()
        .any(|gpu| gpu.vendor == GpuVendor::Nvidia)
    {
        drivers = nvidia_driver().await?;
        for (name, dir) in [
            ("LD_LIBRARY_PATH", DRIVER_LIBRARY_DIR),
            ("PATH", DRIVER_PROGRAM_DIR),
        ] {
            let dirs = launch.env.entry(name.to_owned()).or_default();
            // An empty element would mean the working directory.
            *dirs = if dirs.is_empty() {
                dir.to_owned()
            } else {
                format!("{dirs}:{dir}")
            };
        }
    }
    launch.image = Some(ImageUse::Run {
        root: HostPath(root),
        drivers,
    });
    Ok(())
}

/// Returns the files of NVIDIA's driver, by their paths in a job.
async fn nvidia_driver() -> Result<BTreeMap<String, String>, Failure> {
    let ldconfig = view::executables("ldconfig", DEFAULT_PATH)
        .next()
        .unwrap_or_else(|| "ldconfig".into());
    let listing = gpu::output_of(Command::new(ldconfig).arg("-p")).await;
    let mut files = listing.as_deref().map(driver_libraries).unwrap_or_default();

    if !files.contains_key(&format!("{DRIVER_LIBRARY_DIR}/libcuda.so.1")) {
        return Err(Failure::declined(
            "the image needs the host's GPU driver, but `ldconfig -p` there does not list \
             libcuda.so.1",
        ));
    }

    if let Some(program) = view::executables("nvidia-smi", STANDARD_PATH).next() {
        files.insert(
            format!("{DRIVER_PROGRAM_DIR}/nvidia-smi"),
            program.display().to_string(),
        );
    }
    Ok(files)
}

/// Parses the output of `ldconfig -p`. As for the dynamic linker, the first entry for this
/// processor wins.
fn driver_libraries(listing: &str) -> BTreeMap<String, String> {
    let processor = if ARCH == "x86_64" {
        "x86-64"
    } else {
        "AArch64"
    };
    let mut libraries = BTreeMap::new();
    for (description, path) in listing
        .lines()
        .filter_map(|line| line.trim().split_once(" => "))
    {
        if let Some((name, flags)) = description.split_once(' ')
            && flags.contains(processor)
            && DRIVER_LIBRARIES.iter().any(|start| name.starts_with(start))
        {
            libraries
                .entry(format!("{DRIVER_LIBRARY_DIR}/{name}"))
                .or_insert_with(|| path.to_owned());
        }
    }
    libraries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_drivers_libraries_for_this_processor_are_selected() {
        // Written by hand, in the format of glibc 2.36.
        let listing = "5 libs found in cache `/etc/ld.so.cache'
            libcudart.so.12 (libc6,x86-64) => /usr/local/cuda/lib64/libcudart.so.12
            libcuda.so.1 (libc6) => /lib32/libcuda.so.1
            libcuda.so.1 (libc6,x86-64) => /lib64/libcuda.so.1
            libcuda.so.1 (libc6,AArch64) => /lib64/libcuda.so.1
            libcuda.so.1 (libc6,x86-64) => /opt/old/libcuda.so.1";
        let expected = (
            "/usr/local/nvidia/lib64/libcuda.so.1".to_owned(),
            "/lib64/libcuda.so.1".to_owned(),
        );
        assert_eq!(driver_libraries(listing), [expected].into());
    }
}
