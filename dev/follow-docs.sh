#!/usr/bin/env bash
# Runs the commands that the documentation gives a new user, against the current kubectl context.
#
#   follow-docs.sh install         builds the images, installs them on kind, and installs the plugin
#   follow-docs.sh readme FLAG...  runs the README, and the guides that protect and recover a whole cluster
#
# `readme` needs a disposable cluster with the chart's default values: it protects every PVC, and deletes the namespaces
# `shop` and `blog` and the ClusterRepository `shared`. It adds each FLAG, such as --endpoint=URL, to `init`. It needs an
# empty bucket, with its keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. BUCKET and BUSYBOX_IMAGE override the
# README's bucket and the application's image.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Prints the shell blocks of the page $1 without comments, from the section $2 up to the section $3, or else up to the next
# section. Each line of a text block is the output of the preceding command, and gets the prefix "> ". Fails if there
# are no blocks.
commands() {
  awk -v first="## $2" -v end="${3:+## $3}" '
    /^## / { selected = ($0 == first) || (selected && end != "" && $0 != end) }
    /^```/ { language = substr($0, 4); next }
    selected && language == "sh" { sub(/ +# .*/, ""); print }
    selected && language == "text" && NF { print "> " $0 }
  ' "$1" | grep . || { echo "$1 has no commands under \"$2\"" >&2; return 1; }
}

follow_install() {
  local section script
  for section in "Install on kind" "Install the plugin"; do
    script=$(commands docs/install.md "$section")
    bash -exc "$script"
  done
}

# Runs the script $2 on the volume of the sample application in the namespace $1.
in_wiki() {
  kubectl -n "$1" rollout status deployment/wiki --timeout=5m >&2
  kubectl -n "$1" exec deployment/wiki -- sh -ec "$2"
}

# Prints the owner and the checksum of each file.
list_files() {
  in_wiki "$1" 'find . -name lost+found -prune -o -type f -exec stat -c "%u %n" {} \; -exec sha256sum {} \; | sort'
}

# Adds data that the application cannot create again, and records the files for `compare_files`.
add_files() {
  in_wiki "$1" 'umask 077; mkdir images; head -c 300000 /dev/urandom > images/logo'
  list_files "$1" > "$1.files"
  grep -q images/logo "$1.files"
}

compare_files() {
  list_files "$1" | diff "$1.files" -
}

# Runs a command line at a terminal, and answers its questions with yes.
answer_yes() {
  printf 'yes\n%.0s' {1..8} | TERM=dumb script --quiet --return --command "$1" /dev/null
}

# Removes what differs between runs from a command's output: times, sizes and the widths of columns.
normalize() {
  sed -E 's/[0-9]{4}-[0-9]{2}-[0-9 :TZ-]+Z/TIME/g; s/\b([0-9]{3,}|[0-9]+(k|Ki))\b/SIZE/g; s/-+/-/g; s/ +/ /g; s/^ | $//g'
}

# Repeats the read-only command $1 until it prints the line $2, because the operator updates a status in the background.
expect_output() {
  local deadline=$((SECONDS + 180)) expected output
  expected=$(normalize <<< "$2")

  until output=$(eval "$1" 2>&1 | normalize) && grep -qxF -- "$expected" <<< "$output"; do
    if ((SECONDS > deadline)); then
      printf '`%s` does not print the documented line:\n%s\nIt prints:\n%s\n' "$1" "$expected" "$output" >&2
      return 1
    fi
    sleep 1
  done
}

# Runs each line of $1, with what happens to the application before the command and what must be true after it.
run_lines() {
  local line previous_command
  while read -r -u 3 line; do
    line=${line//my-bucket/${BUCKET:-my-bucket}}
    echo "+ [${SECONDS}s] $line"
    case $line in
      "> "*)
        expect_output "$previous_command" "${line#> }"
        continue
        ;;
      "export AWS_"* | "kubectl holdfast ui"*) ;;
      "kubectl rollout status "*)
        eval "$line"
        add_files shop
        ;;
      "kubectl holdfast init "*)
        eval "$line ${init_flags[*]@Q}"
        ;;
      "kubectl holdfast download "*)
        eval "$line"
        grep -x welcome home.md
        ;;
      "kubectl holdfast rollback "*)
        in_wiki shop 'echo defaced > home.md; mv images/logo spam'
        answer_yes "$line"
        compare_files shop
        ;;
      "kubectl holdfast protect --all "*)
        add_files blog
        answer_yes "$line"
        ;;
      "kubectl holdfast restore "*)
        answer_yes "$line"
        ;;
      *)
        eval "$line"
        ;;
    esac
    previous_command=$line
  done 3<<< "$1"
}

follow_readme() {
  local init_flags=("$@") protection recovery namespace
  protection=$(
    commands README.md "Protect a volume" "Recover from a disaster" &&
      commands docs/protect.md "Protect the whole cluster" &&
      commands docs/protect.md "Protect new PVCs automatically"
  )
  # The guide repeats the README's commands for the namespace `shop`.
  recovery=$(
    commands docs/disaster-recovery.md "Recover every PVC" | grep -v -- '-n shop' &&
      commands README.md "Recover from a disaster"
  )

  # The commands write files, so they run in a copy of what they need from the checkout.
  directory=$(mktemp -d)
  trap 'rm -rf "$directory"' EXIT
  cp -r charts examples "$directory"
  cd "$directory"
  sed -i "s|busybox:.*|${BUSYBOX_IMAGE:-&}|" examples/wiki/wiki.yaml

  # Only the commands for the whole cluster protect this application.
  kubectl create namespace blog
  kubectl apply -f examples/wiki/ -n blog
  run_lines "$protection"

  kubectl delete namespace shop blog --timeout=5m
  kubectl delete kopiacrepo/shared secret/shared-password secret/shared-credentials -n holdfast-system --timeout=5m
  run_lines "$recovery"
  kubectl get cronjob/wiki-restore-test -n shop

  for namespace in shop blog; do
    kubectl apply -f examples/wiki/ -n "$namespace"
    compare_files "$namespace"
    kubectl get kopiasp/wiki kopiasched/wiki -n "$namespace"
    kubectl holdfast doctor -n "$namespace"
  done
}

case ${1:-} in
  install) follow_install ;;
  readme) follow_readme "${@:2}" ;;
  *) echo "usage: $0 install | readme [FLAG...]" >&2; exit 2 ;;
esac
