name: Prepare the runner
description: Frees disk space, allows user namespaces and installs micromamba on a hosted Ubuntu runner.

runs:
  using: composite
  steps:
    # A runner guarantees only 14 GB.
    - name: Free disk space
      shell: bash
      run: sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet /usr/share/swift /opt/hostedtoolcache/CodeQL
    - name: Allow bubblewrap to create user namespaces
      shell: bash
      run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
    - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      with:
        micromamba-version: 2.9.0-0
        init-shell: none
