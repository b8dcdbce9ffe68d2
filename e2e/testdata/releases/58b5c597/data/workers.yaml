version: 1
workers:
  - name: enricher
    token_sha256: 497676178250a3bd6d78a60949640f027f05cf8b57afd55f96c5fa38794e72e4
    leases: [{tenant_id: tenant, target_id: "work*"}]
