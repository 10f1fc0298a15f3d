# shellcheck shell=sh
# Precedes every script in the virtual machine. A script has its own mount namespace, and these variables:
# CASE, a unique name, and REPOSITORY_STORAGE and VOLUME_STORAGE, which name directories in /srv.

# The server's directories of the repository, of PVC data, and of any PVC that a Restore creates.
repository=/srv/$REPOSITORY_STORAGE/$CASE-repository
data=/srv/$VOLUME_STORAGE/$CASE-data
new=/srv/$VOLUME_STORAGE/$CASE-new
[ -d "$data" ] || mkdir -m 777 "$repository" "$data" "$new"
cd "$data"

# attach DIRECTORY MOUNT-POINT: mounts one of these directories as a client that has nothing cached.
attach() {
  mkdir -p "$2"
  case $1 in
    /srv/local/*) mount --bind "$1" "$2" ;;
    /srv/smb/*) mount -t cifs -o user=nobody,password=share,nosharesock,uid=1000,gid=1000,file_mode=0666,dir_mode=0777 "//127.0.0.1${1#/srv}" "$2" ;;
    /srv/*_v3/*) mount -t nfs -o vers=3,nolock,nosharecache "127.0.0.1:$1" "$2" ;;
    *) mount -t nfs -o vers=4.2,nosharecache "127.0.0.1:$1" "$2" ;;
  esac
}

empty_dir() {
  mkdir -p "$1"
  mount -t tmpfs -o mode=777 tmpfs "$1"
}

read_only() {
  mount --internal-only -o remount,bind,ro "$1"
}

# mover SETPRIV-ARGUMENT...: runs the container, and prints its termination message as the last line.
mover() {
  cd /
  code=0
  HOLDFAST_TERMINATION_PATH=/tmp/result setpriv --no-new-privs "$@" holdfast-mover || code=$?
  cat /tmp/result
  exit "$code"
}

# write OWNER MODE FILE...: creates files, or changes their contents.
write() {
  owner=$1 mode=$2
  shift 2
  for file; do
    echo "a line of $file" >>"$file"
  done
  chown "$owner:$owner" "$@"
  chmod "$mode" "$@"
}

describe() (
  cd "$1"
  find . -mindepth 1 -printf '%p %U:%G %m\n' -type f -exec cksum {} + | sort
)

# remember STATE: records the names, owners, modes and contents of the files in PVC data.
remember() {
  describe "$data" >"/run/$CASE.$1"
}

# compare STATE DIRECTORY
compare() {
  describe "$2" | diff "/run/$CASE.$1" -
}

# can_write USER DIRECTORY FILE: appends to an existing file as the application would.
can_write() {
  attach "$2" /mnt
  test -f "/mnt/$3"
  echo more | setpriv --reuid "$1" --regid "$1" --clear-groups tee -a "/mnt/$3"
}
