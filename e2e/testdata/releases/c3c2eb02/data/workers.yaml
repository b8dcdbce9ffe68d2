version: 1
workers:
  - name: enricher
    token_sha256: 24a2b593cbeb32e7b7be43d0ff4f9b93d433caa67f339573c2920af1a44cc134
    leases: [{tenant_id: tenant, target_id: "work*"}]
