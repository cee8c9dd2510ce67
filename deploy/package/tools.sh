# tools.sh: functions for scripts that build for several platforms.

# need COMMAND PACKAGE... installs Debian packages if a command is missing.
need() {
	! command -v "$1" >/dev/null || return 0
	if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
		echo "${0##*/}: $1 is not installed; on Debian run: sudo apt-get install ${*:2}" >&2
		exit 1
	fi
	local install=(env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${@:2}")
	{ "${install[@]}" || { apt-get update -qq && "${install[@]}"; }; } >&2 </dev/null
}

host=$(go env GOHOSTOS)/$(go env GOHOSTARCH)

# build_for OS/ARCH FILE [RELEASE] builds the published binary, with a cross-compiler where that is needed.
build_for() {
	local cc=${CC:-gcc}
	case $1 in
	"$host" | darwin/amd64 | darwin/arm64) ;;
	linux/amd64) cc=x86_64-linux-gnu-gcc && need "$cc" gcc-x86-64-linux-gnu libc6-dev-amd64-cross ;;
	linux/arm64) cc=aarch64-linux-gnu-gcc && need "$cc" gcc-aarch64-linux-gnu libc6-dev-arm64-cross ;;
	*)
		echo "${0##*/}: invalid platform \"$1\": use linux/amd64, linux/arm64, darwin/amd64 or darwin/arm64" >&2
		exit 1
		;;
	esac
	GOOS=${1%/*} GOARCH=${1#*/} CC=$cc deploy/package/binary.sh "${@:2}"
}
