version: 1
workers:
  - name: enricher
    token_sha256: 9c1a2deb579cf5be9263399dbc0aad74609485261cb916475a45ddceb5574a76
    leases: [{tenant_id: tenant, target_id: "work*"}]
