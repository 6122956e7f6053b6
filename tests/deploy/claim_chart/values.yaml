persistence: {storageClass: "", annotations: {}, existingClaim: ""}
strategy: Recreate
nodeSelector: {}
tolerations: []
