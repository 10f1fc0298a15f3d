apiVersion: v1
kind: Secret
metadata:
  name: backups
  namespace: holdfast-example
type: Opaque
stringData:
  # Encrypts the repository. Keep a copy: backups cannot be restored without it.
  KOPIA_PASSWORD: choose-your-own
