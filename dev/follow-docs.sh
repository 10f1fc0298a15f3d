#!/usr/bin/env bash
# Runs the commands that the documentation gives a new user, against the current kubectl context.
#
#   follow-docs.sh install          builds the images, installs them on kind, and installs the plugin
#   follow-docs.sh readme ENDPOINT  protects an application in the new namespace `shop`, and recovers it
#
# `readme` needs an empty bucket `my-bucket` on the S3 server at ENDPOINT, with its keys in AWS_ACCESS_KEY_ID and
# AWS_SECRET_ACCESS_KEY. BUSYBOX_IMAGE overrides the application's image.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Prints the shell blocks in the section $2 of the page $1, without comments. Fails if there are none.
commands() {
  awk -v heading="## $2" '
    /^## / { in_section = ($0 == heading) }
    /^```/ { in_block = ($0 == "```sh"); next }
    in_section && in_block { sub(/ +# .*/, ""); print }
  ' "$1" | grep . || { echo "$1 has no commands under \"$2\"" >&2; return 1; }
}

follow_install() {
  local section script
  for section in "Install on kind" "Install the plugin"; do
    script=$(commands docs/install.md "$section")
    bash -exc "$script"
  done
}

in_wiki() {
  kubectl -n shop rollout status deployment/wiki --timeout=5m
  kubectl -n shop exec deployment/wiki -- sh -c "$1"
}

start_wiki() {
  kubectl create namespace shop
  kubectl -n shop apply -f - <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: wiki}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: wiki}
spec:
  selector: {matchLabels: {app: wiki}}
  template:
    metadata: {labels: {app: wiki}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000}
      containers:
        - name: wiki
          image: ${BUSYBOX_IMAGE:-busybox:1.37}
          command: [sleep, "86400"]
          volumeMounts: [{name: wiki, mountPath: /wiki}]
      volumes: [{name: wiki, persistentVolumeClaim: {claimName: wiki}}]
EOF
  in_wiki 'echo welcome > /wiki/home.md'
}

follow_readme() {
  local endpoint=$1 script line words
  script=$(commands README.md "Protect a volume" | grep '^kubectl holdfast ')
  cd "$(mktemp -d)"
  start_wiki
  while read -r -u 3 line; do
    [[ $line == *" -n "* ]] || line+=" -n shop"
    # No backup is two days old yet.
    read -r -a words <<< "${line/--at 2d/--at 0s}"
    echo "+ ${words[*]}"
    case ${words[2]} in
      init)
        "${words[@]}" --endpoint "$endpoint"
        ;;
      download)
        "${words[@]}"
        grep -x welcome home.md
        ;;
      rollback)
        in_wiki 'echo defaced > /wiki/home.md'
        "${words[@]}" --yes
        in_wiki 'grep -x welcome /wiki/home.md'
        ;;
      undelete)
        kubectl -n shop delete kopiasnap --all --timeout=5m
        "${words[@]}"
        kubectl -n shop wait kopiasnap --all --for=condition=Ready --timeout=5m
        ;;
      ui)
        timeout 15 "${words[@]}" > ui.log 2>&1 &
        sleep 5
        curl --fail --silent --show-error --location "$(grep -o 'http://[^ ]*' ui.log)" | grep -c wiki
        ;;
      *)
        "${words[@]}"
        ;;
    esac
  done 3<<< "$script"
}

case ${1:-} in
  install) follow_install ;;
  readme) follow_readme "${2:?give the URL of the S3 server}" ;;
  *) echo "usage: $0 install | readme ENDPOINT" >&2; exit 2 ;;
esac
