# shellcheck shell=bash disable=SC2154
# Boots a fresh Debian system with systemd, and logs in to it. run.sh sources this file.
# Inputs: $machine (vm or container), $suite, $cache, and the current directory, which receives the disk and the logs.

system=$cache/$suite-system
tools=$cache/$suite-$machine

# build_tree FOLDER OPTIONS...: creates a Debian tree, unless it is cached. An interrupted build leaves no FOLDER.
build_tree() {
    [ ! -d "$1" ] || return 0
    echo "Building $1"
    rm -rf --one-file-system "$1.partial"
    mmdebstrap --quiet "${@:2}" "$suite" "$1.partial"
    mv "$1.partial" "$1"
}

# QEMU and systemd-nspawn are only unpacked, because installing them can replace or remove packages of this machine.
build_trees() {
    local packages=systemd-sysv,dbus,dbus-user-session,libpam-systemd,iproute2,kmod,openssh-server,procps,sudo,curl,xz-utils,bubblewrap
    build_tree "$system" --variant=minbase --include=$packages
    case $machine in
    vm) build_tree "$tools" --variant=extract --include=qemu-system-x86,linux-image-cloud-amd64 ;;
    container) build_tree "$tools" --variant=extract --include=systemd-container ;;
    esac
}

# tool PROGRAM ARGUMENTS...: replaces this shell with an unpacked program.
tool() {
    local libs=("$tools"/{,usr/}lib/*-linux-gnu{,/systemd}) loader
    loader=$(find "$tools" -type f -name 'ld-linux-*' -print -quit)
    exec "$loader" --library-path "$(IFS=:; echo "${libs[*]}")" "$tools/usr/bin/$1" "${@:2}"
}

qemu() {
    export QEMU_MODULE_DIR=$tools/usr/lib/x86_64-linux-gnu/qemu
    tool qemu-system-x86_64 -L "$tools/usr/share/qemu" -L "$tools/usr/share/seabios" -nodefaults -display none \
        -no-reboot -serial stdio -kernel "$tools"/boot/vmlinuz-* "$@"
}

# Without the processor's support, /dev/kvm may exist and still be unable to boot Debian's kernel.
is_emulated() { [ "$machine" = vm ] && ! { [ -w /dev/kvm ] && grep -qwE 'vmx|svm' /proc/cpuinfo; }; }

# Creates the system's disk, with the user ana. The folder ../extra, if it exists, is added to it.
create_machine() {
    cp -a "$system" root
    [ ! -d ../extra ] || cp -a ../extra/. root
    ssh-keygen -q -t ed25519 -N '' -f key
    install -m 644 key.pub root/etc/ssh/keys
    printf 'Port 2222\nAuthorizedKeysFile /etc/ssh/keys\n' >root/etc/ssh/sshd_config.d/test.conf
    echo fresh >root/etc/hostname
    echo '127.0.0.1 localhost fresh' >root/etc/hosts
    chroot root sh -ec 'useradd --create-home --shell /bin/bash ana; echo dear >~ana/diary; systemd-machine-id-setup' 2>/dev/null
    # These only delay the boot.
    systemctl --quiet --root root mask getty.target e2scrub_reap.service timers.target
    [ "$machine" = vm ] || return 0

    # The kernel has NVMe built in, so it needs no initrd. Only the network card needs modules.
    cp -a "$(find "$tools" -type d -path '*/lib/modules' -print -quit)" root/usr/lib
    chroot root depmod "$(ls root/usr/lib/modules)"
    cat >root/etc/systemd/system/card.service <<END
[Unit]
Before=network.target
[Service]
Type=oneshot
ExecStart=sh -ec 'modprobe -a virtio_pci virtio_net; ip link set eth0 up; ip address add 10.0.2.15/24 dev eth0; ip route add default via 10.0.2.2'
[Install]
WantedBy=multi-user.target
END
    systemctl --quiet --root root enable card.service
    mke2fs -q -t ext4 -d root disk.img 20G
    rm -rf root
}

boot() {
    case $machine in
    vm)
        qemu -accel "$(is_emulated && echo tcg || echo kvm)" -smp 2 -m 2G \
            -netdev user,id=net,hostfwd=tcp:127.0.0.1:2222-:2222 -device virtio-net-pci,netdev=net,romfile= \
            -drive file=disk.img,format=raw,cache=unsafe,if=none,id=disk -device nvme,drive=disk,serial=1 \
            -append 'root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet mitigations=off' ;;
    container)
        tool systemd-nspawn --quiet --boot --directory root --register=no --keep-unit --link-journal=no --console=passive ;;
    esac </dev/null &>>console.log &
    echo $! >machine.pid
    eventually as root 'systemctl is-active multi-user.target'
}

shut_down() {
    # The connection may close before the command returns.
    as root 'systemctl poweroff' &>/dev/null || true
    eventually test ! -e "/proc/$(<machine.pid)/exe"
    rm -f ./*.ssh
}

# as USER LINE: runs a command line in a login session of USER.
as() {
    ssh -n -F none -p 2222 -i key -o BatchMode=yes -o ConnectTimeout=10 -o LogLevel=error -o StrictHostKeyChecking=no \
        -o UserKnownHostsFile=/dev/null -o ControlMaster=auto -o ControlPersist=yes -o "ControlPath=./$1.ssh" \
        "$1@127.0.0.1" ". ~/.profile; $2"
}
