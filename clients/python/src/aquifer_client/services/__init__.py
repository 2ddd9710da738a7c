"""One typed client for each service. Every RPC that Python calls is declared here, and nowhere else."""
