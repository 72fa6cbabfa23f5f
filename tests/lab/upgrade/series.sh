#!/bin/bash
# series.sh OLD_RABBITMQ ERLANG: packs Erlang and releases of RabbitMQ as RPMs, inside the tree of series_image.py.
# /build has the specs, conda-forge's packages and the unpacked archives. /mnt is the ordinary host image.
set -euo pipefail
umask 022

readonly BUILD=/build RELEASES=/srv/releases

# package NAME VERSION: its spec packs the tree /build/NAME.
package() {
  rpmbuild -bb --quiet --define "_topdir $BUILD/top" --define "_tree $BUILD/$1" --define "_release_version $2" \
    --define '_binary_payload w1.gzdio' "$BUILD/$1.spec"
  rm -r "${BUILD:?}/$1"
}

package_erlang() {
  local lib=$BUILD/erlang/usr/lib64/erlang/lib program
  install -d "$lib" "$BUILD/erlang/usr/bin"
  cp -a "$BUILD"/conda/lib/{erlang,*.so*} "$lib/"
  rm -r "$lib"/erlang/lib/*/src
  for program in epmd erl erlc escript; do ln -s "../lib64/erlang/lib/erlang/bin/$program" "$BUILD/erlang/usr/bin/"; done
  package erlang "$1"
}

# package_rabbitmq VERSION DIRECTORY: the server in DIRECTORY, with the links and wrappers of Debian's package.
package_rabbitmq() {
  local tree=$BUILD/rabbitmq-server script
  local home=$tree/usr/lib/rabbitmq server=lib/rabbitmq_server-$1
  install -d "$tree"/{etc/{logrotate.d,rabbitmq},usr/{lib/{systemd/system,tmpfiles.d},sbin},var/{lib/rabbitmq/mnesia,log/rabbitmq}}
  install -d "$home"/{bin,"$server"}
  cp -a "$2"/{escript,plugins,sbin} "$home/$server/"
  sed -i 's/^SYS_PREFIX=.*/SYS_PREFIX=/' "$home/$server/sbin/rabbitmq-defaults"
  for script in "$home/$server"/sbin/*; do ln -s "../$server/sbin/${script##*/}" "$home/bin/"; done
  cp --remove-destination /mnt/usr/lib/rabbitmq/bin/rabbitmq-script-wrapper "$home/bin/"
  cp -a /mnt/usr/sbin/rabbitmq* "$tree/usr/sbin/"
  cp -a /mnt/etc/logrotate.d/rabbitmq-server "$tree/etc/logrotate.d/"
  cp "$BUILD/rabbitmq-server.service" "$tree/usr/lib/systemd/system/"
  echo 'D /run/rabbitmq 0755 rabbitmq rabbitmq -' > "$tree/usr/lib/tmpfiles.d/rabbitmq-server.conf"
  package rabbitmq-server "$1"
}

export HOME=$BUILD
package_erlang "$2"
package_rabbitmq "$1" "$BUILD/conda/lib/rabbitmq"
for server in "$BUILD"/rabbitmq_server-*; do package_rabbitmq "${server##*-}" "$server"; done
install -d "$RELEASES"
mv "$BUILD"/top/RPMS/*/*.rpm "$RELEASES/"
