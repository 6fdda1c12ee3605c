# Gets kernels and boots guests, for `run` and `power-cut`.
# shellcheck shell=bash
modules=(virtio_pci virtio_blk overlay dummy)
lab=$(realpath -m "${LAB:-target/guests}")
mkdir -p "$lab"
work=$(mktemp -d -p "$lab")
trap 'rm -rf --one-file-system "$work"' EXIT
# shellcheck disable=SC2016 # apt expands it.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sort -u | sed -n 1p)

# Unpacks the kernel of a suite. It installs nothing, and leaves apt's state alone.
get_kernel() {
	local state=$work/apt-$1 package
	[[ ! -d $lab/kernels/$1 ]] || return 0
	mkdir -p "$state/lists/partial" "$lab/kernels"
	echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" >"$state/list"
	local own=(-o Dir::Etc::SourceList="$state/list" -o Dir::Etc::SourceParts=- -o Dir::Cache="$state"
		-o Dir::State::Lists="$state/lists" -o Dir::State::status=/dev/null -o APT::Sandbox::User=root)
	apt-get "${own[@]}" -qq update
	package=$(apt-cache "${own[@]}" depends linux-image-cloud-amd64 | sed -n 's/.*Depends: \(linux-image.*\)/\1/p')
	(cd "$state" && apt-get "${own[@]}" -qq download "$package")
	dpkg-deb -x "$state"/linux-image*.deb "$state/kernel"
	[[ -e $state/kernel/lib ]] || ln -s usr/lib "$state/kernel/lib"
	depmod -b "$state/kernel" "$(ls "$state/kernel/lib/modules")"
	mv "$state/kernel" "$lab/kernels/$1"
}

# Sets RINGBOLT_BIN, if the user has not.
find_server() {
	[[ -z ${RINGBOLT_BIN:-} ]] || return 0
	cargo build --locked --profile quick --target-dir target
	RINGBOLT_BIN=target/quick/ringbolt
}

# boot SUITE SCRIPT [OPTION...]: runs a script in a guest that has $work/files as /lab. The scripts
# `kernel` and `record` run in an initramfs, the others on a copy of the node. The options go to qemu.
boot() {
	local kernel=$lab/kernels/$1 run number=100 module disk=$lab/node.img,snapshot=on root=node
	run=$(mktemp -d -p "$work")
	mkdir -p "$run/root"/{bin,dev,proc,sys,tmp,etc,data,lab,modules}
	cp /bin/busybox "$run/root/bin/"
	cp tests/guests/init "$run/root/"
	cat tests/guests/{checks,"$2"}.sh >"$run/root/script"
	ldd "$RINGBOLT_BIN" | grep -o '/[^ ]*' | xargs cp -L --parents -t "$run/root"
	modprobe -d "$kernel" -S "$(ls "$kernel/lib/modules")" -a --show-depends "${modules[@]}" |
		awk '$1 == "insmod" && !seen[$2]++ { print $2 }' |
		while read -r module; do
			number=$((number + 1))
			xz -dcf "$module" >"$run/root/modules/$number.ko"
		done
	(cd "$run/root" && find . | cpio --quiet -o -H newc) >"$run/initrd"
	mke2fs -q -t ext4 -d "$work/files" "$run/lab.img" 600M >/dev/null
	if [[ $2 == kernel || $2 == record ]]; then
		disk=$run/data.img root=initramfs
		mke2fs -q -t ext4 "$disk" 3G >/dev/null
	fi
	TMPDIR=$run timeout 1200 qemu-system-x86_64 -accel tcg -cpu Westmere -smp 2 -m 3G \
		-nodefaults -nic none -display none -serial stdio -no-reboot \
		-kernel "$kernel"/boot/vmlinuz* -initrd "$run/initrd" \
		-drive "file=$disk,format=raw,if=virtio,cache=unsafe" \
		-drive "file=$run/lab.img,format=raw,if=virtio,cache=unsafe" \
		-append "console=ttyS0 quiet loglevel=3 panic=-1 mitigations=off guest=$root" "${@:3}" </dev/null |
		sed -u 's/\r//' | tee "$run/out"
	grep -q '^[1-9][0-9]* passed, 0 failed' "$run/out"
}
