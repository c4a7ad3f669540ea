#!/usr/bin/env bash
# site-images.sh CLIENTS DIRECTORY: imports the images of the tutorial's site, and uses the new DIRECTORY to assemble them.
# They have the programs that scripts/setup has put into CLIENTS, and start like the official images.
set -euo pipefail
clients=$(realpath "$1") root=$2
# conda-forge's programs contain the path at which they were installed.
prefix=$(dirname "$("$clients/site/bin/pg_config" --bindir)")

# begin FILE...: starts an image with busybox, these files and their libraries.
begin() {
  mkdir -p "$root"/{bin,etc,tmp,"$prefix"}
  cd "$root"
  chmod 1777 tmp
  cp "$(command -v busybox)" bin
  ln -s busybox bin/sh
  printf '%s\n' root:x:0:0::/:/bin/sh postgres:x:999:999::/:/bin/sh nobody:x:65534:65534::/nonexistent: >etc/passwd
  cp -rL --parents "$@" .
  find "$@" \( -path '*/bin/*' -o -name '*.so' \) -exec ldd {} + | grep -oP '/\S+(?= \(0x)' |
    xargs realpath -s | sort -u | xargs cp --parents -t .
  find ".$prefix" -type f \( -path '*/bin/*' -o -name '*.so*' \) -exec strip -g {} +
  chmod -R a+rX .
}

# finish NAME OPTION...: imports the image.
finish() {
  tar -c . | docker import -c "ENV PATH=$prefix/bin:/bin" "${@:2}" - "$1"
  cd /
  rm -r "$root"
}

# Traefik needs the dynamic loader, which any program brings along.
begin /usr/bin/true
strip -o bin/traefik "$clients/cli/bin/traefik"
finish traefik:v3.7 -c 'CMD ["traefik"]'

# The application's packages are there already, so `pip install` needs no index.
begin "$prefix"/{bin,lib}/python3.13
cp -P --parents "$prefix"/bin/{python,pip,gunicorn} .
rm -r ".$prefix"/lib/python3.13/{ensurepip,idlelib,site-packages/setuptools*}
finish python:3.13-slim -c 'ENV PIP_NO_INDEX=1'

begin "$prefix"/bin/{postgres,initdb,pg_dump,pg_restore,psql} "$prefix"/lib/{plpgsql,dict_snowball}.so \
  "$prefix"/share/{postgres.bki,*.sql,*.sample,*.txt,extension,timezonesets,tsearch_data,zoneinfo/UTC}
# The official image runs a backup as root, and this one as postgres.
install -d -o 999 -g 999 -m 700 var/lib/postgresql/data backups
# As in the official image, only clients on the network need the password.
cat >start <<'END'
if [ ! -e "$PGDATA/PG_VERSION" ]; then
  initdb --no-sync --encoding=UTF8 --auth=trust --pwfile="$POSTGRES_PASSWORD_FILE"
  echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
fi
exec postgres -h '*'
END
finish postgres:17 -c 'CMD ["sh", "-e", "/start"]' -c 'USER postgres' -c 'STOPSIGNAL SIGINT' \
  -c 'ENV PGDATA=/var/lib/postgresql/data' -c 'VOLUME /var/lib/postgresql/data'
