//! The size of a Slurm allocation. Not every cluster enforces it with CPU affinity and cgroups.

/// The limits that Slurm has set on this machine. Both are `None` outside a Slurm job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Allocation {
    pub(crate) cores: Option<u32>,
    pub(crate) memory_bytes: Option<u64>,
}

impl Allocation {
    /// Reads the output variables of `man sbatch` through `variable`. A value of 0 means the whole
    /// machine.
    pub(crate) fn read(variable: impl Fn(&str) -> Option<String>) -> Self {
        let number = |name| {
            variable(name)?
                .parse::<u32>()
                .ok()
                .filter(|number| *number > 0)
        };
        let cores = number("SLURM_CPUS_ON_NODE");
        let per_core = || Some(number("SLURM_MEM_PER_CPU")?.saturating_mul(cores?));
        let memory_mib = number("SLURM_MEM_PER_NODE").or_else(per_core);
        Self {
            cores,
            memory_bytes: memory_mib.map(|mib| u64::from(mib) << 20),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_given_per_node_or_per_core() {
        let read = |text: &str| {
            Allocation::read(|name| {
                Some(text.split(' ').find_map(|it| it.strip_prefix(name))?[1..].to_owned())
            })
        };
        let expected = Allocation {
            cores: Some(4),
            memory_bytes: Some(400 << 20),
        };
        assert_eq!(read("SLURM_CPUS_ON_NODE=4 SLURM_MEM_PER_CPU=100"), expected);
        assert_eq!(
            read("SLURM_CPUS_ON_NODE=4 SLURM_MEM_PER_NODE=400"),
            expected
        );
        assert_eq!(
            read("SLURM_MEM_PER_NODE=0"),
            Allocation {
                cores: None,
                memory_bytes: None
            }
        );
    }
}
