#!/bin/sh
# Builds the virtual machine of `cargo xtask drill nfs` in the current directory: kernel, initrd and disk.
set -eu

# The host's proxy and other download settings also apply to the guest's packages.
apt-config dump Acquire | grep -Ei 'proxy|check-' >apt.conf || true

# An initrd with only the drivers of the disk is built and started sooner.
mkdir -p overlay/etc/initramfs-tools/conf.d overlay/usr/share/initramfs-tools/modules.d overlay/shared
printf 'MODULES=list\nRESUME=none\n' >overlay/etc/initramfs-tools/conf.d/drill
printf 'virtio_pci\nvirtio_blk\ncrc32c_generic\next4\n' >overlay/usr/share/initramfs-tools/modules.d/drill

# The rest of the start comes from the host, so that changing it needs no new image.
cat >overlay/start <<'END'
#!/bin/sh -e
export PATH=/usr/sbin:/usr/bin
modprobe -a 9pnet_virtio 9p
mount -t 9p -o trans=virtio shared /shared
exec sh /shared/init.sh
END
chmod +x overlay/start

mmdebstrap --variant=essential --architectures=amd64 --aptopt=./apt.conf --dpkgopt=force-unsafe-io \
  --include=linux-image-amd64,initramfs-tools,zstd,mount,iproute2,nfs-kernel-server,samba,cifs-utils \
  --essential-hook='sync-in overlay /' \
  trixie root

cp root/boot/vmlinuz-* kernel
cp root/boot/initrd.img-* initrd
mke2fs -q -t ext4 -E lazy_itable_init=0 -d root disk 4G
