#!/bin/bash
# The first process of a node (tests/e2e/src/kubernetes/node.rs), in namespaces of its own: node.sh NAME FOLDER. What is killed with it
# is the whole node.
set -euo pipefail
name=$1 folder=$2
hostname "$name"
mkdir -p "$folder"/{lib,log,by-id,sysctl}
mount --bind "$folder/lib" /var/lib
mount --bind "$folder/log" /var/log
mount -t tmpfs -o mode=755 run /run
mkdir -p /run/lock /run/netns
# The kubelet makes /lib/modules where there is none: on this node, and not on the machine.
mkdir -p /run/lib/{upper,work}
mount -t overlay -o lowerdir=/usr/lib,upperdir=/run/lib/upper,workdir=/run/lib/work lib /usr/lib
# Names of disks, which udev would make. The nodes share /dev, and each has these for itself.
mkdir -p /dev/disk/by-id
mount --bind "$folder/by-id" /dev/disk/by-id
# The kubelet would set them for the whole machine; so it finds them set.
for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
    own=$folder/sysctl/${setting//[\/=]/.}
    echo "${setting#*=}" >"$own"
    mount --bind "$own" "/proc/sys/${setting%=*}"
done
# What pods mount for their node must be seen by it.
mount --make-rshared /
exec tini -s -- sleep infinity
