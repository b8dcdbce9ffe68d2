version: 1
workers:
  - name: enricher
    token_sha256: 5aca05c2f07b0db5dd3a75835b26895f2a6e08e8962e699e551737a9f46cf5eb
    leases: [{tenant_id: tenant, target_id: "work*"}]
