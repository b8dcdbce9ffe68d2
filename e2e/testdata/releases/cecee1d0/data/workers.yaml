version: 1
workers:
  - name: enricher
    token_sha256: 4a958744f1ad7604af1d1dda5e0f12a2f07863543d0c9e08a6c3f096ba1f3a2f
    leases: [{tenant_id: tenant, target_id: "work*"}]
