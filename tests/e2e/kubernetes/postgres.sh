# PostgreSQL in place of the official image, run once in a Debian (scripts/kubernetes.sh): user and folders as that has them, and its entrypoint.
# shellcheck shell=sh
groupadd -g 999 postgres
useradd -u 999 -g 999 -d /var/lib/postgresql -s /bin/bash postgres
mkdir -p /etc/postgresql-common
echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.conf
apt-get update
apt-get install -y --no-install-recommends postgresql-15
ln -s /usr/lib/postgresql/15/bin/* /usr/local/bin/
mkdir -p /var/run/postgresql
chmod 1777 /var/run/postgresql
cat >/usr/local/bin/entrypoint <<'END'
#!/bin/bash
set -eu
if [[ ! -s $PGDATA/PG_VERSION ]]; then
    install -d -m 700 "$PGDATA"
    initdb -D "$PGDATA" --username=postgres --auth-local=trust --auth-host=scram-sha-256 \
        --pwfile=<(echo "$POSTGRES_PASSWORD")
fi
chmod 700 "$PGDATA"
exec postgres -D "$PGDATA" -c listen_addresses='*'
END
chmod 755 /usr/local/bin/entrypoint
