version: 1
workers:
  - name: enricher
    token_sha256: bc798fca3c0ae36913c1f5083b1b7cac161bca9eb4a029c0b79259899ec5ce4e
    leases: [{tenant_id: tenant, target_id: "work*"}]
