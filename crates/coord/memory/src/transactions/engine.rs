//! The engine's calls for transactions.

use std::any::Any;

use esker_coord_api::{
    BoxFuture, Engine as _, EngineEffects, EngineTransaction, Error, ForeignTransaction, Result,
    TransactionEngine,
};

use crate::{MemoryEngine, transactions::transaction::MemoryTransaction};

impl TransactionEngine for MemoryEngine {
    fn begin(&self) -> BoxFuture<'_, Result<Box<dyn EngineTransaction>>> {
        let shared = self.shared.clone();
        let number = self.number;
        self.view(move |_, _| {
            let transaction: Box<dyn EngineTransaction> = Box::new(MemoryTransaction::new(shared, number));
            transaction
        })
    }

    fn continue_held(&self, held: Box<dyn Any + Send>) -> Option<Box<dyn EngineTransaction>> {
        // There is no database transaction to continue. Other in-memory components pass `()`, and get a new one.
        held.is::<()>()
            .then(|| Box::new(MemoryTransaction::new(self.shared.clone(), self.number)) as _)
    }

    fn join<'t>(&self, transaction: Box<dyn ForeignTransaction + 't>) -> Result<Box<dyn EngineEffects + 't>> {
        Err(Error::not_joined(self.kind(), transaction.database()))
    }
}
