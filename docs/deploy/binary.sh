# What the scripts that pack a binary know about it. The binary is the first argument.
# shellcheck shell=bash disable=SC2034
binary=${1:-$(docs/deploy/build-binary)}
case $(LC_ALL=C readelf --file-header "$binary") in
*X86-64*) machine=x86_64 architecture=amd64 ;;
*AArch64*) machine=aarch64 architecture=arm64 ;;
*) echo "$binary is a binary for neither amd64 nor arm64" >&2 && exit 1 ;;
esac

tools='' sysroot='' run=("$binary")
if [[ $machine != "$(uname -m)" ]]; then
	tools=$machine-linux-gnu- sysroot=/usr/$machine-linux-gnu
	run=("qemu-$machine" -L "$sysroot" "$binary")
	if ! type "${tools}strip" "${run[0]}" >/dev/null || [[ ! -e $sysroot/lib/libgcc_s.so.1 ]]; then
		echo "a binary for $architecture needs Debian's packages qemu-user," \
			"binutils-${machine/_/-}-linux-gnu and libgcc-s1-$architecture-cross" >&2
		exit 1
	fi
fi
version=$("${run[@]}" --version | sed -n 's/^Ringbolt Version: //p')
commit=$("${run[@]}" --version | sed -n 's/^Git SHA: //p')
