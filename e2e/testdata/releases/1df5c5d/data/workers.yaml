version: 1
workers:
  - name: enricher
    token_sha256: 8811712d1bb2395e6c91ecbf2950c2ebb1c745639c9e13303ba9563986bf9801
    leases: [{tenant_id: tenant, target_id: "work*"}]
