#!/usr/bin/env bash
# Unpacks Debian's MediaWiki and PHP into the test cache, and prints the directory. It contains php and mediawiki/.
# Installing those packages would start a web server and timers, so only PHP's shared libraries are installed.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
dir=$("$here/../../postgres/fetch.sh" --cache-dir)/mediawiki
mkdir -p "$dir"
cd "$dir"
exec 9>lock
flock 9
echo "$dir"
exec >&2

# The cache may have outlived the libraries, in which case PHP fails or warns.
if [ -x php ] && [ "$(./php -r 'echo "ready";' 2>&1)" = ready ]; then exit 0; fi
if [ "$(id -u)" != 0 ]; then
  echo "tools.sh: MediaWiki is missing; run this script once as root"
  exit 1
fi

export DEBIAN_FRONTEND=noninteractive
apt-get update -qq
php=$(apt-cache depends php-cli | grep -o 'php[0-9.]\+' | sed -n 1p)
packages=("$php"-{cli,common,opcache,intl,mbstring,pgsql,xml})
mapfile -t libraries < <(apt-cache depends "${packages[@]}" | awk '$1 == "Depends:" && $2 ~ /^(lib|tzdata)/ {print $2}' | sort -u)
apt-get -o DPkg::Lock::Timeout=300 install -y -qq --no-install-recommends --no-upgrade "${libraries[@]}"

rm -rf php mediawiki root ./*.deb
apt-get download -qq mediawiki mediawiki-classes "${packages[@]}"
for package in *.deb; do
  dpkg-deb --extract "$package" root
  rm "$package"
done

# Absolute links must lead into the unpacked tree, not to the system's own wiki.
find root -type l -lname '/*' | while read -r link; do
  ln -sfn "$dir/root$(readlink "$link")" "$link"
done
ln -s root/usr/share/mediawiki mediawiki

# Without curl, URL wrappers and socket functions, MediaWiki can send no request and no mail.
{
  echo "extension_dir = \"$(dirname "$dir"/root/usr/lib/php/*/pgsql.so)\""
  printf 'extension = %s\n' calendar ctype fileinfo iconv intl mbstring pgsql posix tokenizer xml dom xmlreader
  echo 'zend_extension = opcache'
  echo 'allow_url_fopen = Off'
  echo 'disable_functions = fsockopen,pfsockopen,stream_socket_client,mail'
  echo 'error_reporting = E_ALL & ~E_DEPRECATED'
} >php.ini
printf '#!/usr/bin/env bash\nPHP_INI_SCAN_DIR= exec %q -c %q "$@"\n' "$dir/root/usr/bin/$php" "$dir/php.ini" >php
chmod +x php
