#!/bin/sh
# The first process of the virtual machine: starts the file servers, and then runs the scripts that the host names on the
# console. Each directory in /srv is one kind of storage.
set -eu

# The shared directory is too slow to run programs from.
for program in holdfast-mover kopia; do
  dd bs=4M status=none "if=/shared/$program" "of=/usr/bin/$program"
  chmod 755 "/usr/bin/$program"
done &
copying=$!

ip link set lo up
hostname localhost
echo '127.0.0.1 localhost' >/etc/hosts
modprobe -a nfsd nfsv3 nfsv4 cifs

for storage in local root_squash no_root_squash all_squash all_squash_v3 smb; do
  mkdir -m 777 "/srv/$storage"
done

# With Debian's default manage-gids=y, the server replaces a client's supplemental groups with those of this account.
echo 'app:x:1000:1000::/:/bin/false' >>/etc/passwd
echo 'app:x:1000:' >>/etc/group

cat >/etc/exports <<END
/srv/root_squash     127.0.0.1(rw,async,no_subtree_check,fsid=1,root_squash)
/srv/no_root_squash  127.0.0.1(rw,async,no_subtree_check,fsid=2,no_root_squash)
/srv/all_squash      127.0.0.1(rw,async,no_subtree_check,fsid=3,all_squash)
/srv/all_squash_v3   127.0.0.1(rw,async,no_subtree_check,fsid=4,all_squash)
END
mkdir -p /run/rpcbind /run/rpc_pipefs /run/samba
mount -t nfsd nfsd /proc/fs/nfsd
mount -t rpc_pipefs rpc_pipefs /run/rpc_pipefs
rpcbind
nfsdcld
exportfs -r
rpc.mountd
rpc.nfsd --grace-time 10 4

cat >/etc/samba/smb.conf <<END
[global]
load printers = no
[smb]
path = /srv/smb
read only = no
END
printf 'share\nshare\n' | smbpasswd -s -a nobody
smbd

wait "$copying"
echo 0 >/shared/boot.exit
while read -r name; do
  (
    code=0
    unshare --mount sh -eu "/shared/$name.sh" >"/run/$name.log" 2>&1 || code=$?
    cp "/run/$name.log" /shared/
    echo "$code" >"/shared/$name.exit"
  ) &
done
