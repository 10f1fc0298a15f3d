# Proposes updates of what Holdfast ships and of its workflows. The Go modules in dev/ are pinned test tools.
version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: weekly
    groups:
      # These crates share types, so they compile only if they are updated together.
      kubernetes:
        patterns: ["kube", "kube-*", "k8s-openapi", "schemars"]
      rustic:
        patterns: ["rustic_*"]
      others:
        update-types: [minor, patch]

  - package-ecosystem: docker
    directory: /
    schedule:
      interval: weekly

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: weekly
    groups:
      actions:
        patterns: ["*"]
